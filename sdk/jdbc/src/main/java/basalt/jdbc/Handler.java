package basalt.jdbc;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.SQLException;
import java.sql.Wrapper;

/**
 * The implementation of a JDBC object as a proxy. A proxy passes on every method that needs no
 * special care, including those of later versions of JDBC and PgJDBC.
 */
abstract class Handler implements InvocationHandler {
  private static final Object[] NO_ARGUMENTS = {};

  static Object proxy(InvocationHandler handler, Class<?>... interfaces) {
    return Proxy.newProxyInstance(Handler.class.getClassLoader(), interfaces, handler);
  }

  /** Returns PgJDBC's object that currently stands behind the proxy. */
  abstract Wrapper delegate() throws SQLException;

  /** Prepares for the application to use {@link #delegate} directly from now on. */
  abstract void expose() throws SQLException;

  /** Handles any call other than those of {@link Object} and {@link Wrapper}. */
  abstract Object handle(Call call) throws SQLException;

  @Override
  public final Object invoke(Object proxy, Method method, Object[] args) throws SQLException {
    var call = new Call(method, args == null ? NO_ARGUMENTS : args);
    if (method.getDeclaringClass() == Object.class) {
      return switch (call.name()) {
        case "equals" -> proxy == args[0];
        case "hashCode" -> System.identityHashCode(proxy);
        default -> delegate().toString();
      };
    } else if (method.getDeclaringClass() != Wrapper.class) {
      return handle(call);
    }
    var type = (Class<?>) args[0];
    boolean isOwn = type.isInstance(proxy) || type == getClass();
    if (call.name().equals("isWrapperFor")) {
      return isOwn || delegate().isWrapperFor(type);
    } else if (isOwn) {
      return type.isInstance(proxy) ? proxy : this;
    } else if (delegate().isWrapperFor(type)) {
      expose();
    }
    return delegate().unwrap(type);
  }
}
