package basalt

import (
	"context"
	"errors"
	"slices"
	"time"
)

const (
	// stallInterval is the time without a response after which a leader may have been replaced.
	stallInterval = 250 * time.Millisecond
	// pollInterval is the time between checks while nothing suggests a change of the topology.
	pollInterval = 30 * time.Second
	// The minimum time between two checks doubles with each failed one.
	minCheckGap, maxCheckGap = 50 * time.Millisecond, 400 * time.Millisecond
	// The timeout of a check doubles with each failed one, so that a slow network works but a hung
	// instance is soon given up.
	minCheckTimeout, maxCheckTimeout = 400 * time.Millisecond, 10 * time.Second
)

var errOlderTopology = errors.New("basalt: the instance has an older topology")

// A monitor is the goroutine that keeps the topology of a cluster up to date.
//
// A check asks one instance for the version of the topology, and reloads the topology only if that
// has risen. Checks follow evidence of a change: a notice with a newer version, a failed
// connection, or a late response, because an instance that hangs reports no error.
type monitor struct {
	cluster *cluster
	// source has the connection for checks. It is apart from the pools, which may be busy.
	source *instance
	// expected is the announced version that the last check should have found.
	expected uint64
	// stalled holds the instances that were late at the last sample.
	stalled []*instance
	// failures is the number of checks that have failed in a row, the last one at failedAddress.
	failures      int
	failedAddress string
}

func (m *monitor) run() {
	defer m.disconnect()
	c := m.cluster
	ticker := time.NewTicker(stallInterval)
	defer ticker.Stop()
	lastCheck := time.Now()
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-c.checkWanted:
		case <-ticker.C:
			// Ticks are dropped during a check, and the next two must not come in quick succession.
			ticker.Reset(stallInterval)
			m.stalled = slices.DeleteFunc(c.allInstances(), func(i *instance) bool {
				return !i.sample()
			})
			if len(m.stalled) == 0 && time.Since(lastCheck) < pollInterval {
				continue
			}
		}
		at := m.chooseSource()
		ctx, cancel := context.WithTimeout(c.ctx, m.scaled(minCheckTimeout, maxCheckTimeout))
		err := m.check(ctx, at)
		cancel()
		lastCheck = time.Now()
		if err == nil {
			m.failures, m.failedAddress = 0, ""
		} else {
			c.config.Logger.Debug("topology check failed", "address", at.address(), "error", err)
			m.failures, m.failedAddress = m.failures+1, at.address()
			m.disconnect()
			c.requestCheck()
		}
		sleep(c.ctx, m.scaled(minCheckGap, maxCheckGap))
	}
}

// scaled returns a duration that doubles with each failed check.
func (m *monitor) scaled(first, limit time.Duration) time.Duration {
	return min(first<<min(m.failures, 8), limit)
}

// chooseSource returns the instance to ask. It stays the same while it works, which saves logins.
func (m *monitor) chooseSource() endpoint {
	t := m.cluster.topology.Load()
	isOther := func(i *instance) bool { return i.address() != m.failedAddress }
	isUp := func(i *instance) bool { return isOther(i) && !i.isDown.Load() }
	isPrompt := func(i *instance) bool { return isUp(i) && !slices.Contains(m.stalled, i) }
	isKnown := func(i *instance) bool { return isPrompt(i) && i.hasConnected.Load() }

	// The source may be cut off from the cluster, unlike an instance with a newer version.
	if a := m.cluster.announced.Swap(nil); a != nil && a.version > t.version && isOther(a.sender) {
		isBehind := m.expected > t.version
		if m.expected = a.version; isBehind {
			return a.sender.endpoint
		}
	}
	if m.source != nil {
		if i := t.instances[m.source.address()]; i != nil && isPrompt(i) {
			return i.endpoint
		}
	}
	all := slices.Concat(t.online.all, t.seeds)
	for _, isWanted := range []func(*instance) bool{isKnown, isPrompt, isUp, isOther} {
		if i := pick(isWanted, all); i != nil {
			return i.endpoint
		}
	}
	return t.seeds[0].endpoint
}

// check reloads the topology from an instance if that has a newer one.
func (m *monitor) check(ctx context.Context, at endpoint) error {
	c := m.cluster
	if m.source == nil || m.source.address() != at.address() {
		m.disconnect()
		m.source = c.newInstance(at, "")
	}
	pool, err := m.source.open()
	if err != nil {
		return err
	}
	conn, err := pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	if t := c.topology.Load(); t != nil {
		s, err := fetch(ctx, conn.Conn().PgConn(), versionQuery)
		if err != nil {
			return err
		}
		// Only the connection string can lead to another cluster, as after a switchover.
		isSeed := slices.ContainsFunc(t.seeds, func(i *instance) bool {
			return i.address() == at.address()
		})
		switch isSame := s.Cluster == t.clusterID; {
		case !isSame && !isSeed:
			return errOtherCluster
		case isSame && s.Version < t.version:
			return errOlderTopology
		case isSame && s.Version == t.version:
			return nil
		}
	}
	s, err := fetch(ctx, conn.Conn().PgConn(), topologyQuery)
	if err == nil {
		c.install(s)
	}
	return err
}

func (m *monitor) disconnect() {
	if m.source != nil {
		// An orderly end would wait for an instance that hangs.
		m.source.abort()
		m.source.close()
		m.source = nil
	}
}
