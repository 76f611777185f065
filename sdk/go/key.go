package basalt

import (
	"context"
	"reflect"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
)

// A key is a distribution key, hashed but not yet reduced to a bucket. The zero value is no key.
type key struct {
	isKnown bool
	// tier is the tier of the key's table, or empty for the default tier.
	tier string
	// hash modulo the tier's number of buckets is the bucket, counted from 0.
	hash uint32
}

type keyContextKey struct{}

// WithKey returns a context whose work is sent to the owner of the distribution key that has the
// given column values, in the default tier. Use it for [Pool.CopyFrom] and [Pool.Acquire], and for
// a transaction whose first statement has another key or none.
//
// The values are hashed according to their Go types, so they must correspond to the columns: an
// integer, float, bool, string, time.Time for timestamptz, [16]byte for uuid, or a pgtype value
// such as [pgtype.Numeric]. If a value cannot be hashed, statements are routed by their own keys.
func WithKey(ctx context.Context, values ...any) context.Context {
	h := newHasher()
	defer h.release()
	isKnown := len(values) > 0
	for _, value := range values {
		isKnown = isKnown && h.add(h.typeOf(value))
	}
	return context.WithValue(ctx, keyContextKey{}, key{isKnown: isKnown, hash: murmur3(h.encoded)})
}

// explicitKey returns the key that [WithKey] has stored in ctx, if any.
func explicitKey(ctx context.Context) key {
	stored, _ := ctx.Value(keyContextKey{}).(key)
	return stored
}

// A hasher computes a key from Go values. They are converted as pgx converts parameters, so that
// pointers, named types and implementations of driver.Valuer work.
type hasher struct {
	types   *pgtype.Map
	encoded []byte
	scratch []byte
}

// hashers holds the unused hashers, because a pgtype.Map is not safe for concurrent use.
var hashers = sync.Pool{New: func() any {
	return &hasher{types: pgtype.NewMap(), scratch: make([]byte, 0, 128)}
}}

func newHasher() *hasher {
	return hashers.Get().(*hasher)
}

func (h *hasher) release() {
	h.encoded = h.encoded[:0]
	hashers.Put(h)
}

// add appends the next column, whose type is oid, and reports whether it could be hashed.
func (h *hasher) add(oid uint32, value any) bool {
	binary, err := h.types.Encode(oid, pgtype.BinaryFormatCode, value, h.scratch)
	if err != nil {
		binary, err = h.binaryFromText(oid, value)
	}
	if err != nil {
		return false
	}
	encoded, ok := appendColumn(h.encoded, oid, binary)
	h.encoded = encoded
	return ok
}

// binaryFromText converts a value that pgx sends as text, such as a string for an integer.
func (h *hasher) binaryFromText(oid uint32, value any) ([]byte, error) {
	text, err := h.types.Encode(oid, pgtype.TextFormatCode, value, []byte{})
	if err != nil {
		return nil, err
	}
	var parsed any
	if oid == pgtype.TimestamptzOID {
		// pgx parses only the format that the server prints.
		if parsed, err = time.Parse(time.RFC3339, string(text)); err != nil {
			var timestamp pgtype.Timestamptz
			err = h.types.Scan(oid, pgtype.TextFormatCode, text, &timestamp)
			parsed = timestamp
		}
	} else {
		err = h.types.Scan(oid, pgtype.TextFormatCode, text, &parsed)
	}
	if err != nil {
		return nil, err
	}
	return h.types.Encode(oid, pgtype.BinaryFormatCode, parsed, h.scratch)
}

// typeOf returns the SQL type for a Go value, or 0, and the value to encode as that type.
func (h *hasher) typeOf(value any) (uint32, any) {
	switch v := reflect.Indirect(reflect.ValueOf(value)); {
	case !v.IsValid():
		return pgtype.TextOID, nil
	case v.CanInt() || v.CanUint():
		return pgtype.Int8OID, value
	case v.CanFloat():
		return pgtype.Float8OID, v.Float()
	case v.Kind() == reflect.String:
		return pgtype.TextOID, value
	case v.Kind() == reflect.Array && v.CanConvert(uuidType):
		return pgtype.UUIDOID, v.Convert(uuidType).Interface()
	}
	if registered, ok := h.types.TypeForValue(value); ok {
		return registered.OID, value
	}
	return 0, value
}

var uuidType = reflect.TypeFor[[16]byte]()
