//go:build !unix || aix

package basalt

// hasInput returns false, because this system cannot tell without blocking.
func (s *socket) hasInput() bool { return false }
