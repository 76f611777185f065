package basalt

import (
	"net"
	"sync/atomic"
)

// An activity detects operations that make no progress, without a timer for each of them.
type activity struct {
	pending  atomic.Int32
	finished atomic.Uint64
	// lastSeen is finished plus 1 if an operation was pending at the last sample, and otherwise 0.
	lastSeen uint64
}

func (a *activity) begin() { a.pending.Add(1) }

func (a *activity) end() {
	a.finished.Add(1)
	a.pending.Add(-1)
}

// sample reports whether an operation has been pending, and none has finished, since the last call.
func (a *activity) sample() (isStalled bool) {
	previous := a.lastSeen
	a.lastSeen = 0
	if a.pending.Load() > 0 {
		a.lastSeen = a.finished.Load() + 1
	}
	return a.lastSeen != 0 && a.lastSeen == previous
}

// A socket is a network connection that its instance can watch and close.
type socket struct {
	net.Conn
	instance *instance
	activity activity
}

func (s *socket) Read(data []byte) (int, error) {
	s.activity.begin()
	defer s.activity.end()
	return s.Conn.Read(data)
}

func (s *socket) Write(data []byte) (int, error) {
	s.activity.begin()
	defer s.activity.end()
	return s.Conn.Write(data)
}

func (s *socket) Close() error {
	s.instance.mutex.Lock()
	delete(s.instance.sockets, s)
	s.instance.mutex.Unlock()
	return s.Conn.Close()
}
