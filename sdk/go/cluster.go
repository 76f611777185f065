package basalt

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// The time before a probe of an instance that is down doubles with each failed one.
const minProbeGap, maxProbeGap = 100 * time.Millisecond, 2 * time.Second

// A cluster holds the topology and the instances, and tracks which of them are available.
type cluster struct {
	config   *Config
	seeds    []endpoint
	topology atomic.Pointer[topology]

	announced   atomic.Pointer[announcement]
	checkWanted chan struct{}

	forwarded, distributed, retries, reloads atomic.Uint64

	// ctx ends, and tasks then finish, when the cluster is closed.
	ctx   context.Context
	stop  context.CancelFunc
	tasks sync.WaitGroup

	mutex sync.Mutex
	// instances holds all instances that are not closed yet, including retired ones.
	instances map[*instance]struct{}
	isClosing bool
}

// An announcement is a notice with a newer version of the topology than ours.
type announcement struct {
	version uint64
	sender  *instance
}

// openCluster loads the topology from the first seed that responds.
func openCluster(ctx context.Context, config *Config) (*cluster, error) {
	c := &cluster{
		config: config, seeds: seedsOf(&config.ConnConfig.Config),
		checkWanted: make(chan struct{}, 1), instances: map[*instance]struct{}{},
	}
	c.ctx, c.stop = context.WithCancel(context.Background())
	m := &monitor{cluster: c}
	var failures []error
	for _, seed := range c.seeds {
		// pgx applies the timeout to each address of a host, and this one to the query.
		seedCtx, cancel := context.WithTimeout(ctx, 3*config.ConnConfig.ConnectTimeout)
		err := m.check(seedCtx, seed)
		cancel()
		if err == nil {
			c.topology.Load().instances[seed.address()].hasConnected.Store(true)
			c.tasks.Go(m.run)
			return c, nil
		}
		m.disconnect()
		failures = append(failures, err)
		if !isUnreachable(err) || ctx.Err() != nil {
			break
		}
	}
	c.stop()
	return nil, fmt.Errorf("basalt: cannot load the topology: %w", errors.Join(failures...))
}

// close waits until all connections have been released, and closes them.
func (c *cluster) close() {
	c.mutex.Lock()
	c.isClosing = true
	c.mutex.Unlock()
	// The monitor runs until the end, because it abandons the requests to instances that hang.
	var closing sync.WaitGroup
	for _, i := range c.allInstances() {
		closing.Go(i.close)
	}
	closing.Wait()
	c.stop()
	c.tasks.Wait()
}

func (c *cluster) allInstances() []*instance {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return slices.Collect(maps.Keys(c.instances))
}

func (c *cluster) requestCheck() {
	select {
	case c.checkWanted <- struct{}{}:
	default:
	}
}

// announce records the version in a routing notice.
func (c *cluster) announce(version uint64, sender *instance) {
	if t := c.topology.Load(); t != nil && version > t.version {
		c.announced.Store(&announcement{version, sender})
		c.requestCheck()
	}
}

// markDown avoids an instance until it responds again. It is probed in the background, so that no
// statement has to wait for an address that is known to be unreachable.
func (c *cluster) markDown(i *instance, cause error) {
	c.requestCheck()
	if i.isDown.Swap(true) {
		return
	}
	c.config.Logger.Warn("instance is unavailable and will be avoided",
		"address", i.address(), "error", cause)
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if !c.isClosing {
		c.tasks.Go(func() { c.probe(i) })
	}
}

func (c *cluster) probe(i *instance) {
	for gap := minProbeGap; sleep(i.ctx, gap) && i.isDown.Load(); gap = min(2*gap, maxProbeGap) {
		ctx, cancel := context.WithTimeout(i.ctx, c.config.ConnConfig.ConnectTimeout)
		pool, err := i.open()
		if err == nil && pool.Ping(ctx) == nil {
			i.isDown.Store(false)
			c.config.Logger.Info("instance is available again", "address", i.address())
			cancel()
			return
		}
		cancel()
	}
}

// install replaces the topology, and retires the instances that are no longer online.
func (c *cluster) install(s *snapshot) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	old := c.topology.Load()
	if old == nil {
		old = newTopology(&snapshot{}, nil)
	}
	reuse := func(at endpoint, address string) *instance {
		if i := old.instances[address]; i != nil && old.clusterID == s.Cluster {
			return i
		}
		return c.addInstance(at, s.Cluster)
	}
	t := newTopology(s, func(m member) *instance {
		at, err := c.endpointAt(m.Address)
		if err != nil {
			c.config.Logger.Warn("instance cannot be used", "address", m.Address, "error", err)
			return nil
		}
		i := reuse(at, m.Address)
		if old.members[m.Address] != m {
			// An instance that has restarted or been elected deserves another try at once.
			i.isDown.Store(false)
		}
		return i
	})
	for _, seed := range c.seeds {
		address := seed.address()
		if _, wasOnline := old.members[address]; t.instances[address] == nil && wasOnline {
			// The seed remains a last resort, but its pending requests must be abandoned.
			t.instances[address] = c.addInstance(seed, s.Cluster)
		} else if t.instances[address] == nil {
			t.instances[address] = reuse(seed, address)
		}
		t.seeds = append(t.seeds, t.instances[address])
	}
	c.topology.Store(t)
	old.replace()
	for address, i := range old.instances {
		if t.instances[address] != i {
			i.retire()
			c.tasks.Go(func() { c.removeInstance(i) })
		}
	}
	c.reloads.Add(1)
	c.config.Logger.Debug("topology loaded", "version", t.version, "online", len(t.online.all))
}

// addInstance creates an instance. The caller must hold the mutex.
func (c *cluster) addInstance(at endpoint, clusterID string) *instance {
	i := c.newInstance(at, clusterID)
	if c.isClosing {
		i.close()
	}
	c.instances[i] = struct{}{}
	return i
}

func (c *cluster) removeInstance(i *instance) {
	i.close()
	c.mutex.Lock()
	defer c.mutex.Unlock()
	delete(c.instances, i)
}

// endpointAt returns the way to connect to an advertised address.
func (c *cluster) endpointAt(address string) (endpoint, error) {
	for _, seed := range c.seeds {
		if seed.address() == address {
			return seed, nil
		}
	}
	// pgx drops the TLS settings for a Unix socket, so such a seed cannot serve as the model.
	if at := slices.IndexFunc(c.seeds, endpoint.isTCP); at >= 0 {
		return c.seeds[at].movedTo(address)
	}
	return endpoint{}, errors.New("the connection string has no TCP host")
}

// sleep waits for a duration, and reports whether ctx has not ended.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}
