package basalt

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestRoute(t *testing.T) {
	// The topology has an unknown field, a gap in the map, and an owner that is offline.
	var s snapshot
	err := json.Unmarshal([]byte(`{"version": 1, "read_preference": "replica", "future": [],
		"instances": [
			{"address": "a1", "replica_set": "a", "leader": true},
			{"address": "a2", "replica_set": "a", "leader": false},
			{"address": "b1", "replica_set": "b", "leader": true},
			{"address": "c1", "replica_set": "c", "leader": null}],
		"tiers": [{"name": "empty", "bucket_count": 0, "ranges": null},
			{"name": "hot", "is_default": true, "bucket_count": 5, "ranges": [
				{"bucket_id_start": 5, "bucket_id_end": 9, "current_replicaset_uuid": "d"},
				{"bucket_id_start": 1, "bucket_id_end": 1, "current_replicaset_uuid": "a"},
				{"bucket_id_start": 2, "bucket_id_end": 2, "current_replicaset_uuid": "b"},
				{"bucket_id_start": 3, "bucket_id_end": 3, "current_replicaset_uuid": "c"}
			]}]}`), &s)
	if err != nil {
		t.Fatal(err)
	}
	bucket := func(number uint32) key { return key{isKnown: true, hash: number - 1} }
	for _, c := range []struct {
		to         target
		down, want string
	}{
		{target{key: bucket(1)}, "", "a1"},
		{target{key: key{isKnown: true, tier: "hot", hash: 6}}, "", "b1"},
		{target{key: bucket(1)}, "a1", "a2"},
		{target{key: bucket(1)}, "a1 a2", "b1"},
		{target{key: bucket(1)}, "a1 a2 b1 c1", "seed"},
		{target{key: bucket(1)}, "a1 a2 b1 c1 seed", "seed"},
		{target{key: bucket(1), allowsFollower: true}, "", "a2"},
		{target{key: bucket(1), allowsFollower: true}, "a2", "a1"},
		{target{key: bucket(2), allowsFollower: true}, "", "b1"},
		{target{key: bucket(1), needsKnownRoute: true}, "", "seed"},
		{target{key: bucket(1), needsKnownRoute: true}, "seed", "a1"},
		{target{key: bucket(3)}, "", "c1"},
		{target{key: bucket(4)}, "", "a1 b1"},
		{target{key: bucket(5)}, "", "a1 b1"},
		{target{key: key{isKnown: true, tier: "empty"}}, "", "a1 b1"},
		{target{key: key{isKnown: true, tier: "new"}}, "", "a1 b1"},
		{target{}, "", "a1 b1"},
	} {
		create := func(m member) *instance {
			i := &instance{endpoint: endpoint{host: m.Address}}
			i.isDown.Store(strings.Contains(c.down, m.Address))
			i.hasConnected.Store(m.Address == "seed")
			return i
		}
		top := newTopology(&s, create)
		top.seeds = []*instance{create(member{Address: "seed"})}
		chosen := map[string]bool{}
		for range 100 {
			chosen[top.route(c.to).host] = true
		}
		if got := strings.Join(slices.Sorted(maps.Keys(chosen)), " "); got != c.want {
			t.Errorf("%+v goes to %s", c, got)
		}
	}
}

func TestDiscoveredEndpointsKeepTLS(t *testing.T) {
	for connString, want := range map[string]string{
		"host=seed sslmode=verify-full":          "[verify other]",
		"host=10.0.0.1 sslmode=verify-full":      "[verify other]",
		"host=/tmp,seed sslmode=require":         "[encrypt other]",
		"host=seed,second sslmode=prefer":        "[encrypt other plain]",
		"host=seed sslmode=disable":              "[plain]",
		"host=/tmp sslmode=verify-full":          "[]",
		"host=seed sslmode=verify-full user=own": "[verify shared]",
	} {
		config, err := ParseConfig(connString)
		if err != nil {
			t.Fatal(err)
		}
		if config.ConnConfig.User == "own" {
			config.ConnConfig.TLSConfig.ServerName = "shared"
		}
		at, _ := (&cluster{seeds: seedsOf(&config.ConnConfig.Config)}).endpointAt("other:4327")
		var modes []string
		for _, tls := range at.tlsConfigs {
			switch {
			case tls == nil:
				modes = append(modes, "plain")
			case tls.InsecureSkipVerify:
				modes = append(modes, "encrypt", tls.ServerName)
			default:
				modes = append(modes, "verify", tls.ServerName)
			}
		}
		if got := fmt.Sprint(modes); got != want {
			t.Errorf("%s: got %s, want %s", connString, got, want)
		}
	}
}

func TestFramerFindsMessagesHoweverTheStreamIsSplit(t *testing.T) {
	stream := []byte("B\x00\x00\x00\x0aE\x00\x00\x00\x04QS\x00\x00\x00\x04E\x00\x00\x00\x05Q")
	for size := 1; size <= len(stream); size++ {
		var f framer
		var kinds []byte
		for part := range slices.Chunk(stream, size) {
			f.scan(part, func(kind byte) { kinds = append(kinds, kind) })
		}
		if string(kinds) != "BSE" {
			t.Errorf("parts of %d bytes: %q", size, kinds)
		}
	}
}

func TestStartsWith(t *testing.T) {
	for sql, want := range map[string]bool{
		"select 1": true, " -- a\n /* b */ (With x": true, "INSERT": true, "": false,
		"-- SELECT":             false,
		"/* SELECT */ CALL p()": false, "/* /* */ SELECT */ CALL p()": false, "selection": false,
	} {
		if startsWith(sql, atomicCommands) != want {
			t.Errorf("%q: want %v", sql, want)
		}
	}
}

func TestDescriptionCacheIsBounded(t *testing.T) {
	var cache descriptionCache
	padding := strings.Repeat(" ", maxDescribedBytes/2)
	for number := range 1000 {
		sql := fmt.Sprint("SELECT ", number, padding)
		if cache.put(sql, &description{}); cache.get(sql) == nil {
			t.Fatal("the newest statement was evicted")
		}
	}
	if count := len(cache.entries); count < 200 || count*len(padding) > descriptionCacheBytes {
		t.Errorf("%d entries", count)
	}
}
