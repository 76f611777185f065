//go:build unix && !aix

package basalt

import "syscall"

// hasInput reports whether data or the end of the stream is waiting, without blocking. On an idle
// connection, that usually means that the server has closed it.
func (s *socket) hasInput() bool {
	conn, ok := s.Conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return true
	}
	var peekErr error
	err = raw.Control(func(fd uintptr) {
		var data [1]byte
		_, _, peekErr = syscall.Recvfrom(int(fd), data[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
	})
	return err != nil || peekErr != syscall.EAGAIN
}
