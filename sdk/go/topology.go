package basalt

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/jackc/pgx/v5/pgconn"
)

const versionFields = `
    'version', (SELECT value::bigint FROM pg_catalog._pico_property WHERE key = 'topology_version'),
    'cluster', (SELECT value FROM pg_catalog._pico_property WHERE key = 'cluster_uuid')`

// versionQuery returns only the version and the cluster of a snapshot.
const versionQuery = `SELECT json_build_object(` + versionFields + `)`

// topologyQuery returns a snapshot. It reads the version first, so the rest is at least as new.
const topologyQuery = `SELECT json_build_object(` + versionFields + `,
    'read_preference', current_setting('read_preference'),
    'instances', (
        SELECT json_agg(json_build_object(
            'address', a.address, 'replica_set', r.uuid, 'leader', r.current_master_name = i.name,
            'incarnation', i.current_state->1))
        FROM pg_catalog._pico_instance i
        JOIN pg_catalog._pico_replicaset r ON r.name = i.replicaset_name
        JOIN pg_catalog._pico_peer_address a ON a.raft_id = i.raft_id
        WHERE a.connection_type = 'pgproto' AND i.current_state->>0 = 'Online'),
    'tiers', (
        SELECT json_agg(json_build_object(
            'name', name, 'is_default', is_default, 'bucket_count', bucket_count,
            'ranges', _pico_bucket(name)))
        FROM pg_catalog._pico_tier))`

var errInvalidTopology = errors.New("basalt: the topology has an unknown format")

// A snapshot is the topology as the server reports it.
type snapshot struct {
	Version        uint64
	Cluster        string
	ReadPreference string `json:"read_preference"`
	Instances      []member
	Tiers          []struct {
		Name        string
		IsDefault   bool   `json:"is_default"`
		BucketCount uint16 `json:"bucket_count"`
		Ranges      []struct {
			First int    `json:"bucket_id_start"`
			Last  int    `json:"bucket_id_end"`
			Owner string `json:"current_replicaset_uuid"`
		}
	}
}

// A member is an online instance.
type member struct {
	Address    string
	ReplicaSet string `json:"replica_set"`
	IsLeader   bool   `json:"leader"`
	// Incarnation is the number of times that the instance has come online.
	Incarnation uint64
}

// fetch runs versionQuery or topologyQuery. The application's tracer does not see it.
func fetch(ctx context.Context, conn *pgconn.PgConn, query string) (*snapshot, error) {
	results, err := conn.Exec(ctx, query).ReadAll()
	if err != nil {
		return nil, err
	}
	if len(results) != 1 || len(results[0].Rows) != 1 || len(results[0].Rows[0]) != 1 {
		return nil, errInvalidTopology
	}
	var s snapshot
	if err := json.Unmarshal(results[0].Rows[0][0], &s); err != nil {
		return nil, fmt.Errorf("%w: %w", errInvalidTopology, err)
	}
	return &s, nil
}

// A group holds the online instances of a replica set or of the whole cluster.
type group struct {
	leaders, followers, all []*instance
}

func (g *group) add(i *instance, isLeader bool) {
	if isLeader {
		g.leaders = append(g.leaders, i)
	} else {
		g.followers = append(g.followers, i)
	}
	g.all = append(g.all, i)
}

// A topology is an immutable routing table. It is always replaced as a whole.
type topology struct {
	version        uint64
	clusterID      string
	readPreference string
	// ctx ends when the topology is replaced.
	ctx     context.Context
	replace context.CancelFunc

	// instances and members are indexed by address. Only the former includes the seeds.
	instances map[string]*instance
	members   map[string]member
	online    group
	seeds     []*instance
	// owners has the replica set of each bucket by tier, and the default tier also under "".
	owners map[string][]*group
}

// newTopology builds the routing table of s. instanceOf returns nil for a member that is unusable.
func newTopology(s *snapshot, instanceOf func(member) *instance) *topology {
	t := &topology{
		version: s.Version, clusterID: s.Cluster, readPreference: s.ReadPreference,
		instances: map[string]*instance{}, members: map[string]member{},
		owners: map[string][]*group{},
	}
	t.ctx, t.replace = context.WithCancel(context.Background())
	replicaSets := map[string]*group{}
	for _, m := range s.Instances {
		// Instances that were not told their addresses can all advertise the same one.
		i := t.instances[m.Address]
		if i == nil {
			i = instanceOf(m)
		}
		if i == nil {
			continue
		}
		t.instances[m.Address], t.members[m.Address] = i, m
		if replicaSets[m.ReplicaSet] == nil {
			replicaSets[m.ReplicaSet] = &group{}
		}
		replicaSets[m.ReplicaSet].add(i, m.IsLeader)
		t.online.add(i, m.IsLeader)
	}
	for _, tier := range s.Tiers {
		owners := make([]*group, tier.BucketCount)
		for _, r := range tier.Ranges {
			owner := replicaSets[r.Owner]
			for bucket := max(r.First, 1); bucket <= min(r.Last, len(owners)); bucket++ {
				owners[bucket-1] = owner
			}
		}
		t.owners[tier.Name] = owners
		if tier.IsDefault {
			t.owners[""] = owners
		}
	}
	return t
}

// A target holds the properties of a piece of work that determine where it should run.
type target struct {
	key key
	// allowsFollower is true for a query or a read-only transaction.
	allowsFollower bool
	// needsKnownRoute restricts the choice to the instances that have been reached before. It keeps
	// one statement from waiting for each address in turn if the advertised ones are unreachable.
	needsKnownRoute bool
}

// route chooses an instance. Every instance can run every statement, so there is always an answer.
func (t *topology) route(to target) *instance {
	preferred := func(g *group) []*instance {
		switch {
		case to.allowsFollower && t.readPreference == "replica":
			return g.followers
		case to.allowsFollower && t.readPreference == "any":
			return g.all
		}
		return g.leaders
	}
	owner := &group{}
	if owners := t.owners[to.key.tier]; to.key.isKnown && len(owners) > 0 {
		if found := owners[to.key.hash%uint32(len(owners))]; found != nil {
			owner = found
		}
	}
	candidates := [][]*instance{
		preferred(owner), owner.all, preferred(&t.online), t.online.all, t.seeds,
	}
	isUp := func(i *instance) bool { return !i.isDown.Load() }
	if to.needsKnownRoute {
		isKnown := func(i *instance) bool { return isUp(i) && i.hasConnected.Load() }
		if found := pick(isKnown, candidates...); found != nil {
			return found
		}
	}
	if found := pick(isUp, candidates...); found != nil {
		return found
	}
	// A seed's name may resolve to another address by now.
	return t.seeds[rand.IntN(len(t.seeds))]
}

// pick returns a random instance that is wanted from the first list that has one, or nil.
func pick(isWanted func(*instance) bool, lists ...[]*instance) *instance {
	for _, list := range lists {
		start := rand.IntN(max(len(list), 1))
		for offset := range list {
			if i := list[(start+offset)%len(list)]; isWanted(i) {
				return i
			}
		}
	}
	return nil
}
