package basalt

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/jackc/pgx/v5"
)

const (
	// maxDescribedBytes is the length of the longest statement that is worth parsing twice.
	maxDescribedBytes = 64 << 10
	// descriptionCacheBytes bounds the texts in the cache, plus descriptionOverheadBytes for each.
	descriptionCacheBytes    = 8 << 20
	descriptionOverheadBytes = 256
	// describeInterval is the minimum time between two descriptions of a statement.
	describeInterval = time.Second
)

// A statement is an SQL text and the arguments of one execution, as they are passed to pgx.
type statement struct {
	sql  string
	args []any
}

// resolve returns the text and the parameters that pgx will send, without its leading options. The
// result is false if they depend on a QueryRewriter that may need a connection.
func (s statement) resolve() (statement, bool) {
	for ; len(s.args) > 0; s.args = s.args[1:] {
		switch option := s.args[0].(type) {
		case pgx.QueryExecMode, pgx.QueryResultFormats, pgx.QueryResultFormatsByOID:
		case pgx.NamedArgs, pgx.StrictNamedArgs:
			rewriter := option.(pgx.QueryRewriter)
			sql, args, err := rewriter.RewriteQuery(context.Background(), nil, s.sql, nil)
			return statement{sql, args}, err == nil
		case pgx.QueryRewriter:
			return s, false
		default:
			return s, true
		}
	}
	return s, true
}

// atomicCommands are the commands that have no effect if they fail. CALL and DO are not among them,
// because a procedure can commit.
var atomicCommands = []string{
	"SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "VALUES", "TABLE",
}

// startsWith reports whether the first word after any comments and parentheses is one of commands.
func startsWith(sql string, commands []string) bool {
	for {
		sql = strings.TrimLeft(sql, " \t\r\n\f(")
		if strings.HasPrefix(sql, "--") {
			_, sql, _ = strings.Cut(sql, "\n")
		} else if rest, ok := strings.CutPrefix(sql, "/*"); ok {
			var comment string
			if comment, sql, _ = strings.Cut(rest, "*/"); strings.Contains(comment, "/*") {
				return false
			}
		} else {
			break
		}
	}
	if end := strings.IndexFunc(sql, func(r rune) bool { return !unicode.IsLetter(r) }); end >= 0 {
		sql = sql[:end]
	}
	return slices.ContainsFunc(commands, func(word string) bool {
		return strings.EqualFold(word, sql)
	})
}

// A description holds what the server has reported about a statement.
type description struct {
	Tier string `json:"tier"`
	// KeyParams has the parameter number and a type OID for each column of the key.
	KeyParams [][2]uint32 `json:"dk_meta"`
	// Bucket is the bucket of a statement whose tables are in a home, and otherwise 0.
	Bucket     uint32 `json:"bucket"`
	IsReadOnly bool   `json:"read_only"`

	// isAtomic is true if the server has accepted the text, which is then a single statement.
	isAtomic  bool
	paramOIDs []uint32
	fetched   time.Time
	// isSuspect is set when a schema change may have outdated the description.
	isSuspect atomic.Bool
}

// parseDescription parses the notice that pico_query_metadata adds to the response to Parse.
func parseDescription(notice string, paramOIDs []uint32) *description {
	d := &description{isAtomic: true, paramOIDs: paramOIDs, fetched: time.Now()}
	if json.Unmarshal([]byte(notice), d) != nil {
		return &description{isAtomic: true, fetched: d.fetched}
	}
	return d
}

// key returns the distribution key of an execution with the given parameters, if it has one.
func (d *description) key(args []any) key {
	if len(d.KeyParams) == 0 || len(args) != len(d.paramOIDs) {
		return key{isKnown: d.Bucket > 0, hash: d.Bucket - 1}
	}
	h := newHasher()
	defer h.release()
	for _, param := range d.KeyParams {
		// The value is encoded as the parameter's own type, because real and char(n) change it.
		at := param[0] - 1
		if at >= uint32(len(args)) || !h.add(d.paramOIDs[at], args[at]) {
			return key{}
		}
	}
	return key{isKnown: true, tier: d.Tier, hash: murmur3(h.encoded)}
}

// A descriptionCache maps the texts of statements to their descriptions.
type descriptionCache struct {
	mutex   sync.RWMutex
	entries map[string]*description
	bytes   int
}

// get returns the description of sql, or nil if the caller should fetch it. Only one caller is
// told to replace a suspect description.
func (c *descriptionCache) get(sql string) *description {
	c.mutex.RLock()
	d := c.entries[sql]
	c.mutex.RUnlock()
	if d != nil && d.isSuspect.Load() && time.Since(d.fetched) >= describeInterval {
		if d.isSuspect.Swap(false) {
			return nil
		}
	}
	return d
}

// isPrepared reports whether the server has accepted sql.
func (c *descriptionCache) isPrepared(sql string) bool {
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	return c.entries[sql] != nil && c.entries[sql].isAtomic
}

func (c *descriptionCache) put(sql string, d *description) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.entries == nil {
		c.entries = make(map[string]*description)
	}
	if _, exists := c.entries[sql]; !exists {
		c.bytes += len(sql) + descriptionOverheadBytes
		// The order of a map is random, which is good enough for eviction.
		for victim := range c.entries {
			if c.bytes <= descriptionCacheBytes {
				break
			}
			c.bytes -= len(victim) + descriptionOverheadBytes
			delete(c.entries, victim)
		}
	}
	c.entries[sql] = d
}
