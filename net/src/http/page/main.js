// The sections of the page, and the loop that refreshes them.

/** The interval between requests. Each involves all instances, so a large cluster gets fewer. */
const REFRESH_MS = 1000,
  LARGE_CLUSTER_REFRESH_MS = 3000;
const REQUEST_TIMEOUT_MS = 4000;
/** The number of other instances that one refresh tries if the current one does not respond. */
const FALLBACKS_MAX = 3;
/** The replication lag, in log entries, above which a follower is highlighted. */
const LAG_MAX = 100;
/** The number of instances above which a tier lists only the replica sets that need attention. */
const LISTED_INSTANCES_MAX = 48;
/** The maximum number of replica sets that a tier of such a cluster lists. */
const LISTED_SETS_MAX = 12;
const LOCK_NAMES = { transactionid: "row", relation: "table" };

const originOf = instance => `${location.protocol}//${instance.http_address}`;
const link = (href, text, title) => make("a", { href, title }, text);
const concern = (urgency, label, ...text) =>
  make("li", { class: urgency }, make("b", {}, label), text);

/** Returns a bar that shows `value` out of `total`, with a mark at `wanted` if that differs. */
function bar(value, total, wanted) {
  const fraction = Math.min(value / Math.max(total, 1), 1);
  const level =
    wanted !== undefined ? "" : fraction >= 0.85 ? "bad" : fraction >= 0.7 ? "warn" : "";
  return div(
    "bar",
    make("i", { class: level, style: `width: ${percent(fraction)}` }),
    (wanted ?? value) !== value &&
      make("u", { style: `left: calc(${percent(wanted / Math.max(total, 1))} - 1px)` }),
  );
}

/** Returns one row for each data center of `members`. */
function showDataCenters(members) {
  const centers = [...Map.groupBy(members, dataCenterOf)].sort(([a], [b]) => compareNames(a, b));
  return centers.map(([name, instances]) => {
    const healthy = instances.filter(isHealthy).length;
    const leaders = instances.filter(instance => instance.role === "leader").length;
    return div(
      "row",
      make("strong", {}, name),
      span(
        healthy === instances.length ? "good" : "bad",
        `${healthy} of ${instances.length} online`,
      ),
      span("dim", plural(leaders, "leader")),
    );
  });
}

function showResources(members, activity) {
  const memory = members.map(instance => instance.memory).filter(used => used?.limit);
  const reports = members.filter(({ id }) => activity?.load[id]).length;
  const coverage = count =>
    count < members.length ? ` (${count} of ${members.length} instances)` : "";
  const [held, limit] = ["held", "limit"].map(name => sum(memory.map(used => used[name])));
  return make(
    "section",
    { class: "card summary number" },
    make("h2", {}, "Data centers"),
    showDataCenters(members),
    make("h2", {}, "Resources"),
    div(
      "row",
      span("", "Memory"),
      span("dim", limit ? `${bytes(held)} of ${bytes(limit)}${coverage(memory.length)}` : "unknown"),
    ),
    bar(held, limit),
    activity &&
      div(
        "row",
        span("", "Sessions"),
        span(
          "dim",
          `${whole.format(activity.sessions)}, of which ${whole.format(activity.active)} active`,
          coverage(reports),
        ),
      ),
  );
}

function showInstance(instance, activity) {
  const healthy = isHealthy(instance),
    { memory, mirror, lag, role } = instance;
  const statements = activity?.load[instance.id]?.statements.at(-1);
  const state = instance.is_joining
    ? span("tag warn", "joining")
    : instance.current_state !== "Online"
      ? span("tag bad", instance.current_state)
      : !healthy
        ? span("tag bad", "unreachable")
        : role === "leader"
          ? span("tag good", "leader")
          : span("dim small", role === "voter" ? "follower" : (role ?? "role unknown"));
  return div(
    healthy || instance.is_joining ? "instance" : "instance away",
    div(
      "row",
      make(
        "strong",
        {},
        link(originOf(instance), instance.name, `${instance.uuid}, ${instance.address}`),
      ),
      span("dim small", failureDomainOf(instance) || instance.address),
      state,
    ),
    memory?.limit ? bar(memory.held, memory.limit) : null,
    div(
      "row dim small number",
      span("", memory?.limit ? `${bytes(memory.held)} of ${bytes(memory.limit)}` : ""),
      mirror ? span("nowrap", `mirrors ${mirror.replicaset} (${bytes(mirror.bytes)})`) : null,
      lag > LAG_MAX && span("nowrap warn", `lag: ${whole.format(lag)}`),
      span(
        "",
        isPresent(statements) && `${short.format(statements / activity.load_seconds)} statements/s`,
      ),
    ),
  );
}

function showSet(set, tier, cluster) {
  const witness = set.arbiter && membersOf(cluster).find(instance => instance.name === set.arbiter);
  const instances = membersIn(tier, [set]).sort(
    (a, b) => compareNames(dataCenterOf(a), dataCenterOf(b)) || a.id - b.id,
  );
  const buckets =
    set.buckets === set.buckets_wanted
      ? plural(set.buckets, "bucket")
      : `${whole.format(set.buckets)} → ${plural(set.buckets_wanted, "bucket")}`;
  const replicas = `${instances.length} of ${tier.replication_factor} replicas`;
  return make(
    "section",
    { class: "card set" },
    make(
      "div",
      { style: colorOf(storageSetsOf(cluster).indexOf(set)) },
      div("row", make("strong", {}, set.name), span("number", buckets)),
      bar(set.buckets, tier.bucket_count, set.buckets_wanted),
      div(
        "legend",
        !instances.some(instance => instance.id === set.leader) && span("bad", "no leader"),
        witness &&
          (isHealthy(witness)
            ? span("dim", `witness: ${witness.name}`)
            : span("bad", `witness: ${witness.name} (unavailable)`)),
        set.is_degraded && span("tag warn", "degraded"),
        set.state !== "ready" && span("warn", set.state === "leaving" ? "leaving" : replicas),
      ),
    ),
    div(
      "grid",
      instances.map(instance => showInstance(instance, cluster.activity)),
    ),
  );
}

function showTier(tier, cluster, isLarge) {
  const sets = tier.replicasets.filter(set => set.state !== "expelled");
  const kind = tier.is_arbiter
    ? "Arbiters"
    : tier.bucket_count
      ? "Replica sets"
      : "Compute instances";
  const title = cluster.tiers.length > 1 ? `Tier ${tier.name}: ${kind.toLowerCase()}` : kind;
  const needsAttention = set =>
    set.state !== "ready" ||
    set.is_degraded ||
    (set.buckets && set.leader === null) ||
    !membersIn(tier, [set]).every(isHealthy);
  const listed = isLarge ? sets.filter(needsAttention).slice(0, LISTED_SETS_MAX) : sets;
  const details = tier.bucket_count
    ? listed.map(set => showSet(set, tier, cluster))
    : div(
        "card grid",
        membersIn(tier, listed)
          .sort((a, b) => compareNames(a.name, b.name))
          .map(instance => showInstance(instance, cluster.activity)),
      );
  const omitted = sets.length - listed.length;
  return make(
    "section",
    {},
    make("h2", {}, title),
    isLarge &&
      div(
        "grid",
        showDataCenters(membersIn(tier)).map(row => div("card", row)),
      ),
    details,
    omitted > 0 &&
      div(
        "dim",
        `Not listed: ${plural(omitted, "replica set")}. Query _pico_replicaset for the full list.`,
      ),
  );
}

/**
 * Returns a section with a table of `rows` and a `note` below it. Without rows, the section is
 * empty, so that the following ones keep their positions for `update`.
 */
function showTable(title, titles, rows, note) {
  const cells = (kind, texts) =>
    make(
      "tr",
      {},
      texts.map(text => make(kind, {}, text)),
    );
  return make(
    "section",
    {},
    rows?.length > 0 && [
      make("h2", {}, title),
      make(
        "div",
        { class: "card scroll number", tabindex: 0, role: "group", "aria-label": title },
        make(
          "table",
          {},
          cells("th", titles),
          rows.map(row => cells("td", row)),
        ),
        note && div("dim", note),
      ),
    ],
  );
}

function showColdStorage(members, activity) {
  const rows = members
    .filter(({ id }) => activity?.cold[id])
    .map(({ id, name }) => {
      const cold = activity.cold[id],
        hits = cold.cache_hit_ratio;
      return [
        name,
        ...[cold.disk_bytes, cold.disk_free_bytes, cold.cache_bytes].map(bytes),
        hits === null ? "none" : `${(100 * hits).toFixed(1)}%`,
        bytes(cold.compaction_debt_bytes),
        cold.write_amplification?.toFixed(1) ?? "none",
      ];
    });
  const titles = [
    "Instance",
    "On disk",
    "Free",
    "Cache",
    "Cache hits",
    "Compaction debt",
    "Write amplification",
  ];
  return showTable("Cold tables", titles, rows);
}

function showPlugins({ plugins }) {
  const state = (plugin, { instances, failing_on }) =>
    !plugin.enabled
      ? "disabled"
      : failing_on.length
        ? `failing on ${failing_on.join(", ")}`
        : `running on ${plural(instances, "instance")}`;
  const rows = plugins.flatMap(plugin =>
    plugin.services.map(service => [
      plugin.name,
      plugin.version,
      service.name,
      service.tiers.join(", "),
      state(plugin, service),
    ]),
  );
  return showTable("Plugins", ["Plugin", "Version", "Service", "Tiers", "State"], rows);
}

function showReplication({ slots, last_backup_seconds: backup }) {
  const rows = slots.map(slot => [
    slot.name,
    slot.plugin,
    slot.lost ? "lost" : slot.active ? "active" : "idle",
    slot.lost ? "" : age(slot.lag_seconds),
  ]);
  const text =
    backup === null ? "No backup has been made." : `The last backup is ${age(backup)} old.`;
  return [
    make(
      "section",
      {},
      (backup !== null || rows.length > 0) && [make("h2", {}, "Backups"), div("card", text)],
    ),
    showTable("Replication slots", ["Slot", "Plugin", "State", "Lag"], rows),
  ];
}

/** Returns the section about the buckets and homes that were moved by load or by an operator. */
const showMoves = ({ moves }) =>
  showTable(
    "Moves",
    ["Buckets", "From", "To", "Reason", "Age", "State"],
    moves?.map(move => [
      move.subject,
      move.from,
      move.to,
      move.reason,
      age(move.age_seconds),
      move.is_pinned ? (move.has_arrived ? "pinned" : "moving") : "not pinned",
    ]),
    "The latest moves by load and by basalt move.",
  );

/** Returns the sections about `activity`. */
const showActivity = activity => [
  showTable(
    "Long-running sessions",
    ["Process ID", "State", "Duration", "Blocking"],
    activity.long_running.map(({ pid, state, seconds, blocks }) => [
      pid,
      state,
      age(seconds),
      blocks ? span("bad", plural(blocks, "session")) : "none",
    ]),
    "Query pg_stat_activity for details.",
  ),
  showTable(
    "Top statements",
    ["Statement", "Total time", "Calls", "Mean", "Maximum", "Rows", "Role", "Database"],
    activity.top_statements.map(top => [
      make("code", { title: `queryid ${top.query_id}` }, top.query),
      duration(top.total_us),
      whole.format(top.calls),
      duration(top.total_us / top.calls),
      duration(top.max_us),
      whole.format(top.rows),
      top.user ?? "dropped",
      top.database ?? "dropped",
    ]),
    "Since the last reset. Query pg_stat_statements for the full list.",
  ),
  showTable(
    "Hot buckets",
    ["Table", "Bucket", "Replica set", "Reads/s", "Writes/s", "Lock waits/s"],
    activity.hot_buckets.map(hot => [
      hot.table,
      hot.bucket,
      hot.replicaset ?? "all",
      ...[hot.reads, hot.writes, hot.lock_waits].map(short.format),
    ]),
    "Estimated over the last minute. Query basalt_stat_hot_buckets for more.",
  ),
  showTable(
    "Tables",
    ["Table", "Placement", "Rows"],
    activity.tables.map(({ table, placement, rows }) => [
      table,
      placement,
      isPresent(rows) ? whole.format(rows) : "unknown",
    ]),
    "The largest tables. Query _pico_table for the full list.",
  ),
  // Waits come and go, so this table is last, where it does not move the others.
  showTable(
    "Lock waits",
    ["Process ID", "Lock", "Table", "Waiting for", "Blocked by"],
    activity.lock_waits.map(wait => [
      wait.pid,
      LOCK_NAMES[wait.lock] ?? wait.lock,
      wait.table,
      duration(wait.waited_us),
      wait.blocking_pids.join(", "),
    ]),
    "Query basalt_stat_lock_waits for the statements.",
  ),
];

function showAttention(cluster, source) {
  const order = ["outage", "risk", "notice"];
  const concerns = [...cluster.attention, ...(cluster.activity?.attention ?? [])].sort(
    (a, b) => order.indexOf(a.urgency) - order.indexOf(b.urgency),
  );
  const items = concerns.map(({ urgency, text }) => concern(urgency, urgency, withCode(text)));
  update(
    byId("attention"),
    items.length ? items : make("li", { class: "fine" }, "Nothing needs attention."),
    source !== location.origin &&
      concern(
        "notice",
        "notice",
        `${location.host} does not respond, so this page reads from `,
        link(source, new URL(source).host),
      ),
  );
  const isUrgent = concerns.some(({ urgency }) => urgency !== "notice");
  document.title = `${isUrgent ? "⚠ " : ""}${cluster.name} · Basalt`;
}

/** Shows the last response in `history`, which came from the origin `source`. */
function show(history, source) {
  const { cluster } = history,
    { schema, activity } = cluster,
    members = membersOf(cluster);
  update(byId("name"), `cluster ${cluster.name}`);
  update(
    byId("summary"),
    [
      `${members.filter(isHealthy).length} of ${plural(members.length, "instance")} online`,
      plural(storageSetsOf(cluster).length, "replica set"),
      plural(schema.tables, "table"),
      schema.open_transactions && `uncommitted schema changes: ${schema.open_transactions}`,
    ]
      .filter(Boolean)
      .join(" · "),
  );
  showAttention(cluster, source);
  // The default tier comes first, and the tiers without buckets last.
  const rank = tier => (tier.is_default ? 0 : tier.bucket_count ? 1 : 2);
  const tiers = cluster.tiers
    .filter(tier => tier.replicasets.length)
    .sort((a, b) => rank(a) - rank(b));
  byId("main").classList.remove("old");
  update(
    byId("main"),
    div("overview", showHistory(history), showResources(members, activity)),
    make(
      "div",
      { id: "tiers" },
      tiers.map(tier => showTier(tier, cluster, members.length > LISTED_INSTANCES_MAX)),
    ),
    showColdStorage(members, activity),
    showMoves(cluster),
    showPlugins(cluster),
    showReplication(cluster),
    activity && showActivity(activity),
  );
  update(
    byId("footer"),
    "See also: ",
    link(`${source}/metrics`, "metrics"),
    ", ",
    link(`${source}/api/v1/cluster`, "this page as JSON"),
    ", ",
    link(`${source}/health/ready`, "health"),
  );
}

/** Reports that no instance has responded, and marks the data in `history` as old. */
function showFailure({ cluster, now }, error) {
  const since = cluster && [
    `. The data below is from ${clock.format(now * 1000)}. `,
    "The name of each instance links to its own page.",
  ];
  byId("main").classList.add("old");
  update(
    byId("attention"),
    concern("outage", "No response", `${location.host}: ${error.message}`, since),
  );
  document.title = `⚠ ${cluster?.name ?? "No response"} · Basalt`;
}

/** Returns the description of the cluster from the instance at `origin`. */
async function fetchCluster(origin) {
  // A relative URL would inherit a password from the page's URL, which `fetch` rejects.
  const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
  const response = await fetch(`${origin}/api/v1/cluster`, { signal });
  const text = await response.text();
  if (!response.ok) throw new Error(text.trim());
  const cluster = JSON.parse(text || "{}");
  if (!cluster.name) throw new Error("this instance has not joined a cluster yet");
  return cluster;
}

/** Returns the origins of a few random members of `cluster`, preferably healthy ones. */
function fallbacksIn(cluster) {
  const others = membersOf(cluster).filter(instance => originOf(instance) !== location.origin);
  // A member that was down may be the only one that has returned since, so each has a chance.
  const ranked = others.map(instance => [
    Math.random() + (isHealthy(instance) ? 0 : 0.8),
    originOf(instance),
  ]);
  return ranked
    .sort(([a], [b]) => a - b)
    .slice(0, FALLBACKS_MAX)
    .map(([, origin]) => origin);
}

/**
 * Adds a response to `history` and returns its origin. Tries the page's own instance, then
 * `source`, then others. If none responds, throws the error of the page's own instance.
 */
async function poll(history, source) {
  const known = history.cluster,
    errors = [];
  const isOwnDown =
    known &&
    source !== location.origin &&
    membersOf(known).some(
      instance => originOf(instance) === location.origin && !isHealthy(instance),
    );
  // An unreachable machine takes the whole timeout, so it is not asked first while it is down.
  const first = isOwnDown ? [source, location.origin] : [location.origin, source];
  for (const origin of new Set([...first, ...(known ? fallbacksIn(known) : [])])) {
    try {
      const requestedAt = Date.now() / 1000,
        cluster = await fetchCluster(origin);
      // An advertised loopback address can lead to an unrelated cluster on the browser's machine.
      if (origin !== location.origin && cluster.uuid !== known.uuid) continue;
      history.add(cluster, requestedAt, Date.now() / 1000);
      return origin;
    } catch (error) {
      if (origin === location.origin) errors.push(error);
    }
  }
  throw errors[0];
}

async function run() {
  const history = new ClusterHistory();
  let source = location.origin,
    visibleAt = Date.now();
  for (;;) {
    try {
      source = await poll(history, source);
      show(history, source);
    } catch (error) {
      showFailure(history, error);
    }
    const isLarge = history.cluster?.instances_total > LISTED_INSTANCES_MAX;
    await new Promise(resolve =>
      setTimeout(resolve, isLarge ? LARGE_CLUSTER_REFRESH_MS : REFRESH_MS),
    );
    // A hidden tab keeps recording for a while, because its user may be causing a failover in a
    // terminal. A forgotten one must not load the cluster forever.
    if (document.hidden && Date.now() - visibleAt > HISTORY_SECONDS * 1000) {
      await new Promise(resolve =>
        document.addEventListener("visibilitychange", resolve, { once: true }),
      );
    }
    if (!document.hidden) visibleAt = Date.now();
  }
}
run();
