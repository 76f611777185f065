package basalt

// This file implements the hash that sdk/bucket/README.md specifies.

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"

	"github.com/jackc/pgx/v5/pgtype"
)

const (
	hashSeed = 13

	extensionDecimal  = 1
	extensionUUID     = 2
	extensionDatetime = 4

	// postgresEpochSeconds is the Unix time of 2000-01-01, from which a timestamptz counts.
	postgresEpochSeconds = 946_684_800
)

// appendColumn appends the bytes that are hashed for one column of a key. The value is in
// PostgreSQL's binary format for the type oid, and nil is NULL. The result is false if only the
// server can hash the type, or if the value is invalid.
func appendColumn(key []byte, oid uint32, value []byte) ([]byte, bool) {
	be := binary.BigEndian
	switch size := len(value); {
	case value == nil:
		return append(key, 0xc0), true
	case oid == pgtype.BoolOID && size == 1:
		return append(key, 0xc2+min(value[0], 1)), true
	case oid == pgtype.Int2OID && size == 2:
		return appendSigned(key, int64(int16(be.Uint16(value)))), true
	case oid == pgtype.Int4OID && size == 4:
		return appendSigned(key, int64(int32(be.Uint32(value)))), true
	case oid == pgtype.Int8OID && size == 8:
		return appendSigned(key, int64(be.Uint64(value))), true
	case oid == pgtype.Float4OID && size == 4:
		return appendFloat(key, float64(math.Float32frombits(be.Uint32(value)))), true
	case oid == pgtype.Float8OID && size == 8:
		return appendFloat(key, math.Float64frombits(be.Uint64(value))), true
	case oid == pgtype.TextOID || oid == pgtype.VarcharOID || oid == pgtype.NameOID:
		return append(key, value...), true
	case oid == pgtype.BPCharOID:
		return append(key, bytes.TrimRight(value, " ")...), true
	case oid == pgtype.UUIDOID && size == 16:
		return appendExtension(key, extensionUUID, value), true
	case oid == pgtype.TimestamptzOID && size == 8:
		return appendTimestamp(key, int64(be.Uint64(value))), true
	case oid == pgtype.NumericOID && size >= 8:
		return appendNumeric(key, value)
	}
	return nil, false
}

// appendFixed appends a MessagePack marker and the low width bytes of value.
func appendFixed(key []byte, marker byte, value uint64, width int) []byte {
	var all [8]byte
	binary.BigEndian.PutUint64(all[:], value)
	return append(append(key, marker), all[8-width:]...)
}

func appendUnsigned(key []byte, value uint64) []byte {
	switch {
	case value <= math.MaxInt8:
		return append(key, byte(value))
	case value <= math.MaxUint8:
		return appendFixed(key, 0xcc, value, 1)
	case value <= math.MaxUint16:
		return appendFixed(key, 0xcd, value, 2)
	case value <= math.MaxUint32:
		return appendFixed(key, 0xce, value, 4)
	}
	return appendFixed(key, 0xcf, value, 8)
}

func appendSigned(key []byte, value int64) []byte {
	switch {
	case value >= 0:
		return appendUnsigned(key, uint64(value))
	case value >= -32:
		return append(key, byte(value))
	case value >= math.MinInt8:
		return appendFixed(key, 0xd0, uint64(value), 1)
	case value >= math.MinInt16:
		return appendFixed(key, 0xd1, uint64(value), 2)
	case value >= math.MinInt32:
		return appendFixed(key, 0xd2, uint64(value), 4)
	}
	return appendFixed(key, 0xd3, uint64(value), 8)
}

func appendFloat(key []byte, value float64) []byte {
	switch isIntegral := value == math.Trunc(value); {
	case isIntegral && value >= 0 && value < 1<<64:
		return appendUnsigned(key, uint64(value))
	case isIntegral && value < 0 && value >= math.MinInt64:
		return appendSigned(key, int64(value))
	case math.IsNaN(value):
		return binary.BigEndian.AppendUint64(key, 0x7ff8<<48)
	}
	return binary.BigEndian.AppendUint64(key, math.Float64bits(value))
}

func appendTimestamp(key []byte, microseconds int64) []byte {
	seconds, rest := microseconds/1e6, microseconds%1e6
	if rest < 0 {
		seconds, rest = seconds-1, rest+1e6
	}
	payload := make([]byte, 0, 16)
	payload = binary.LittleEndian.AppendUint64(payload, uint64(seconds+postgresEpochSeconds))
	if rest != 0 {
		payload = binary.LittleEndian.AppendUint64(payload, uint64(rest*1000))
	}
	return appendExtension(key, extensionDatetime, payload)
}

// appendNumeric appends a numeric. Its binary format has 16-bit words: the number of base-10,000
// digits, the power of 10,000 of the first digit, the sign, the display scale, and the digits.
func appendNumeric(key, value []byte) ([]byte, bool) {
	word := func(at int) uint16 { return binary.BigEndian.Uint16(value[2*at:]) }
	count, weight, sign := int(word(0)), int(int16(word(1))), byte(0xc)
	switch word(2) {
	case 0x0000:
	case 0x4000:
		sign = 0xd
	case 0xc000:
		return appendFloat(key, math.NaN()), true
	case 0xd000:
		return appendFloat(key, math.Inf(1)), true
	case 0xf000:
		return appendFloat(key, math.Inf(-1)), true
	default:
		return nil, false
	}
	if len(value) != 8+2*count {
		return nil, false
	}
	var digits []byte
	for at := range count {
		d := word(4 + at)
		digits = append(digits, byte(d/1000), byte(d/100%10), byte(d/10%10), byte(d%10))
	}
	// Equal values must hash alike, so the scale is the smallest one that is not negative.
	scale := 4 * (count - 1 - weight)
	for ; scale < 0; scale++ {
		digits = append(digits, 0)
	}
	digits = bytes.TrimLeft(digits, "\x00")
	if len(digits) == 0 {
		scale, sign = 0, 0xc
	}
	for ; scale > 0 && digits[len(digits)-1] == 0; scale-- {
		digits = digits[:len(digits)-1]
	}
	// The digits and the sign take half a byte each.
	if len(digits)%2 == 0 {
		digits = append([]byte{0}, digits...)
	}
	digits = append(digits, sign)
	payload := appendUnsigned(nil, uint64(scale))
	for at := 0; at < len(digits); at += 2 {
		payload = append(payload, digits[at]<<4|digits[at+1])
	}
	return appendExtension(key, extensionDecimal, payload), true
}

func appendExtension(key []byte, extension byte, payload []byte) []byte {
	switch size := uint64(len(payload)); {
	case size <= 16 && bits.OnesCount64(size) == 1:
		key = append(key, 0xd4+byte(bits.TrailingZeros64(size)))
	case size <= math.MaxUint8:
		key = appendFixed(key, 0xc7, size, 1)
	case size <= math.MaxUint16:
		key = appendFixed(key, 0xc8, size, 2)
	default:
		key = appendFixed(key, 0xc9, size, 4)
	}
	return append(append(key, extension), payload...)
}

// murmur3 returns the hash of a key. Source: MurmurHash3_x86_32 by Austin Appleby (public domain).
func murmur3(key []byte) uint32 {
	scramble := func(block uint32) uint32 {
		return bits.RotateLeft32(block*0xcc9e2d51, 15) * 0x1b873593
	}
	hash, length := uint32(hashSeed), uint32(len(key))
	for ; len(key) >= 4; key = key[4:] {
		hash = bits.RotateLeft32(hash^scramble(binary.LittleEndian.Uint32(key)), 13)*5 + 0xe6546b64
	}
	var tail [4]byte
	copy(tail[:], key)
	hash ^= scramble(binary.LittleEndian.Uint32(tail[:])) ^ length
	hash = (hash ^ hash>>16) * 0x85ebca6b
	hash = (hash ^ hash>>13) * 0xc2b2ae35
	return hash ^ hash>>16
}
