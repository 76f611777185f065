package basalt

import (
	"context"
	"database/sql"
	"encoding/hex"
	"math/big"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
)

func bucketOf(k key) int {
	if !k.isKnown {
		return 0
	}
	return int(k.hash%3000) + 1
}

// TestSharedVectors hashes each key from its binary form, and from its text as a string argument.
func TestSharedVectors(t *testing.T) {
	file, err := os.ReadFile("../bucket/vectors.tsv")
	if err != nil {
		t.Fatal(err)
	}
	count := 0
	for line := range strings.SplitSeq(string(file), "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		count++
		fields := strings.Split(line, "\t")
		want, _ := strconv.Atoi(fields[0])
		var encoded []byte
		var args []any
		d := &description{}
		for column := fields[1:]; len(column) > 0; column = column[3:] {
			oid, _ := strconv.Atoi(column[0])
			var text any
			var value []byte
			if digits, ok := strings.CutPrefix(column[2], `\x`); ok {
				text = column[1]
				value, _ = hex.AppendDecode([]byte{}, []byte(digits))
			}
			encoded, _ = appendColumn(encoded, uint32(oid), value)
			args, d.paramOIDs = append(args, text), append(d.paramOIDs, uint32(oid))
			d.KeyParams = append(d.KeyParams, [2]uint32{uint32(len(args))})
		}
		if got := bucketOf(key{isKnown: true, hash: murmur3(encoded)}); got != want {
			t.Errorf("bucket %d from the binary form of %q", got, line)
		}
		if got := bucketOf(d.key(args)); got != want {
			t.Errorf("bucket %d from the text of %q", got, line)
		}
	}
	if count < 100 {
		t.Errorf("only %d vectors", count)
	}
}

func TestWithKey(t *testing.T) {
	type id int32
	type name string
	type uuid [16]byte
	number := 42
	u := uuid{0, 0x11, 0x22, 0x33, 0x44, 0x55, 0x66, 0x77, 0x88, 0x99, 0xaa, 0xbb, 0xcc, 0xdd,
		0xee, 0xff}
	for want, keys := range map[int][][]any{
		2426: {{42}, {uint64(42)}, {id(42)}, {&number}, {42.0},
			{pgtype.Int8{Int64: 42, Valid: true}}},
		2613: {{"basalt"}, {name("basalt")}},
		1957: {{u}, {[16]byte(u)}, {pgtype.UUID{Bytes: u, Valid: true}}},
		1753: {{pgtype.Numeric{Int: big.NewInt(150), Exp: -2, Valid: true}}},
		636:  {{time.Date(2026, 1, 1, 3, 0, 0, 999, time.FixedZone("", 3*3600))}},
		2131: {{true}},
		1638: {{nil}, {(*int)(nil)}},
		739:  {{"lol", 42}},
		0: {{}, {[]int{1}}, {struct{}{}}, {uint64(1 << 63)}, {1, pgtype.Date{Valid: true}},
			{sql.RawBytes("a")}},
	} {
		for _, values := range keys {
			if got := bucketOf(explicitKey(WithKey(context.Background(), values...))); got != want {
				t.Errorf("%#v is in bucket %d, want %d", values, got, want)
			}
		}
	}
}

func FuzzAppendColumn(f *testing.F) {
	f.Add(uint32(pgtype.NumericOID), []byte{0, 2, 0xff, 0xfe, 0x40, 0, 0, 3, 0, 0, 0xff, 0xff})
	f.Add(uint32(pgtype.NumericOID), []byte{0, 9, 0, 0, 0, 0, 0, 0, 0, 1})
	f.Add(uint32(pgtype.Int8OID), []byte{1})
	f.Fuzz(func(t *testing.T, oid uint32, value []byte) { appendColumn(nil, oid, value) })
}
