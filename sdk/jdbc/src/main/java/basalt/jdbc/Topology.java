package basalt.jdbc;

import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.TreeMap;

/** An immutable snapshot of a cluster's instances, leaders and bucket map. */
final class Topology {
  /** The tier's name in the description of a statement that belongs to a home. */
  static final String DEFAULT_TIER = "null";

  static final Topology UNKNOWN = new Topology();

  private static final String VERSION_QUERY =
      """
      SELECT 'version', v.value, c.value, NULL, NULL, NULL
        FROM pg_catalog._pico_property v, pg_catalog._pico_property c
       WHERE v.key = 'topology_version' AND c.key = 'cluster_uuid'
      """;

  // The version is read first, so that the other rows are at least as new.
  private static final String QUERY =
      VERSION_QUERY
          + """
            UNION ALL
            SELECT 'instance', a.address, r.name, (r.current_master_name = i.name)::text,
                   i.current_state ->> 0, i.current_state ->> 1
              FROM pg_catalog._pico_instance i
              JOIN pg_catalog._pico_replicaset r ON r.name = i.replicaset_name
              JOIN pg_catalog._pico_peer_address a ON a.raft_id = i.raft_id
             WHERE a.connection_type = 'pgproto'
            UNION ALL
            SELECT 'range', to_json(t.name)::text, t.is_default::text, t.bucket_count::text,
                   b.bucket_id_start::text, b.current_replicaset_name
              FROM pg_catalog._pico_bucket b JOIN pg_catalog._pico_tier t ON t.name = b.tier_name
            """;

  /** An instance. {@code incarnation} changes whenever it comes online. */
  record Instance(String address, boolean isLeader, boolean isOnline, String incarnation) {}

  /** A tier, with the members of each range's owner by the range's first bucket. */
  private record Tier(int bucketCount, NavigableMap<Integer, List<Instance>> owners) {}

  private final Map<String, Instance> instances = new HashMap<>();
  private final Map<String, Tier> tiers = new HashMap<>();
  private String cluster = "";
  private long version = -1;

  private Topology() {}

  /** Returns the session's topology if it is newer than this one, and this one otherwise. */
  Topology refresh(Session session) throws SQLException {
    boolean isStale = this == UNKNOWN || parse(session.query(VERSION_QUERY)).supersedes(this);
    return isStale ? parse(session.query(QUERY)) : this;
  }

  /** Returns whether {@code session} is in the cluster that this topology describes. */
  boolean includes(Session session) throws SQLException {
    return parse(session.query(VERSION_QUERY)).cluster.equals(cluster);
  }

  private static Topology parse(List<String[]> rows) {
    var topology = new Topology();
    var replicaSets = new HashMap<String, List<Instance>>();
    for (String[] row : rows) {
      if (row[0].equals("version")) {
        topology.version = Long.parseLong(row[1]);
        topology.cluster = row[2];
      } else if (row[0].equals("instance")) {
        var instance = new Instance(row[1], "true".equals(row[3]), "Online".equals(row[4]), row[5]);
        topology.instances.put(instance.address, instance);
        replicaSets.computeIfAbsent(row[2], name -> new ArrayList<>()).add(instance);
      } else {
        int bucketCount = Integer.parseInt(row[3]);
        Tier tier =
            topology.tiers.computeIfAbsent(row[1], name -> new Tier(bucketCount, new TreeMap<>()));
        if ("true".equals(row[2])) {
          topology.tiers.put(DEFAULT_TIER, tier);
        }
        List<Instance> owner = replicaSets.computeIfAbsent(row[5], name -> new ArrayList<>());
        tier.owners.put(Integer.parseInt(row[4]), owner);
      }
    }
    return topology;
  }

  long version() {
    return version;
  }

  /** Returns whether this topology is newer, or is that of another cluster at the same address. */
  boolean supersedes(Topology other) {
    return version > other.version || !cluster.equals(other.cluster);
  }

  /** Returns the instances by their advertised address. The caller must not change the map. */
  Map<String, Instance> instances() {
    return instances;
  }

  /** Returns the members of the replica set that has the statement's rows, or none if unknown. */
  List<Instance> owner(Description description, Map<Integer, Call> parameters) {
    Tier tier = tiers.get(description.tier());
    var range =
        tier == null
            ? null
            : tier.owners.floorEntry(description.bucket(parameters, tier.bucketCount));
    return range == null ? List.of() : range.getValue();
  }
}
