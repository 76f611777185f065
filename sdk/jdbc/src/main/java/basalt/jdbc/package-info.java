/**
 * A shard-aware JDBC driver for Basalt, built on PgJDBC.
 *
 * <p>Connect with {@link basalt.jdbc.BasaltDriver} or {@link basalt.jdbc.BasaltDataSource}, and run
 * transactions with {@link basalt.jdbc.Retry}. The other classes are internal:
 *
 * <pre>
 *   RoutedStatement    a Statement; records its parameters and follows its connection
 *   RoutedConnection   a Connection; chooses the current session and carries state along
 *   Session            one PgJDBC connection to one instance
 *   Cluster            the topology, outages and caches that connections share
 * </pre>
 *
 * <p>{@code docs/cluster/drivers.md} specifies the protocol.
 */
package basalt.jdbc;
