package basalt.jdbc;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.FilterInputStream;
import java.io.FilterOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.SocketAddress;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.IntUnaryOperator;
import javax.net.SocketFactory;

/** A socket factory that tracks its sockets, and can lose the response to a chosen request. */
public final class FaultySockets extends SocketFactory {
  static final Set<Socket> OPEN = ConcurrentHashMap.newKeySet();
  static final Queue<String> REQUESTS = new ConcurrentLinkedQueue<>();
  static final AtomicInteger ATTEMPTS = new AtomicInteger();

  /** A text. The next request that contains it is executed, and then its connection breaks. */
  static final AtomicReference<String> LOSE_RESPONSE_TO = new AtomicReference<>();

  /** Whether new connections are refused. */
  static volatile boolean isRefusing;

  /** The port that a new connection reaches, given the one that it has dialed. */
  static volatile IntUnaryOperator portMap = IntUnaryOperator.identity();

  @Override
  public Socket createSocket() throws IOException {
    ATTEMPTS.incrementAndGet();
    if (isRefusing) {
      throw new IOException("refused by the test");
    }
    Socket socket =
        new Socket() {
          private boolean isDoomed;

          @Override
          public void connect(SocketAddress endpoint, int timeout) throws IOException {
            var dialed = (InetSocketAddress) endpoint;
            int port = portMap.applyAsInt(dialed.getPort());
            super.connect(new InetSocketAddress(dialed.getAddress(), port), timeout);
          }

          @Override
          public OutputStream getOutputStream() throws IOException {
            return new FilterOutputStream(super.getOutputStream()) {
              @Override
              public void write(byte[] bytes, int offset, int length) throws IOException {
                String request = new String(bytes, offset, length, ISO_8859_1);
                String text = LOSE_RESPONSE_TO.get();
                isDoomed |=
                    text != null
                        && request.contains(text)
                        && LOSE_RESPONSE_TO.compareAndSet(text, null);
                REQUESTS.add(request);
                out.write(bytes, offset, length);
              }
            };
          }

          @Override
          public InputStream getInputStream() throws IOException {
            return new FilterInputStream(super.getInputStream()) {
              @Override
              public int read(byte[] bytes, int offset, int length) throws IOException {
                int count = in.read(bytes, offset, length);
                // Waiting for ReadyForQuery ensures that the server has finished.
                while (isDoomed
                    && count > 0
                    && !new String(bytes, offset, count, ISO_8859_1).contains("Z\0\0\0\5")) {
                  count = in.read(bytes, offset, length);
                }
                return isDoomed ? -1 : count;
              }
            };
          }

          @Override
          public void close() throws IOException {
            OPEN.remove(this);
            super.close();
          }
        };
    OPEN.add(socket);
    return socket;
  }

  @Override
  public Socket createSocket(String host, int port) {
    throw new UnsupportedOperationException();
  }

  @Override
  public Socket createSocket(String host, int port, InetAddress local, int localPort) {
    throw new UnsupportedOperationException();
  }

  @Override
  public Socket createSocket(InetAddress host, int port) {
    throw new UnsupportedOperationException();
  }

  @Override
  public Socket createSocket(InetAddress host, int port, InetAddress local, int localPort) {
    throw new UnsupportedOperationException();
  }
}
