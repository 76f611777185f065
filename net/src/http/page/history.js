// The recent history of the cluster, assembled from successive responses of /api/v1/cluster.
//
// Each instance reports its own load for the last five minutes, in periods that count from its
// start. The samples have no timestamps, and vanish when the instance stops. The page therefore
// dates and keeps them, so that a failure does not change the past. The server has no history of
// buckets, leaders and failures, so these are known only since the page was opened.
//
// All times are in seconds since the Unix epoch, by the browser's clock.

const HISTORY_SECONDS = 300;
/** The interval without responses after which the times of changes are too uncertain to show. */
const GAP_SECONDS_MAX = 60;
/** The interval within which changes of one kind form one event. */
const EVENT_SECONDS = 6;

/**
 * Returns the members of `sets` in `tier`. In a tier without buckets, the Raft role is replaced by
 * the tier's kind.
 */
function membersIn(tier, sets = tier.replicasets) {
  const role = tier.bucket_count ? {} : { role: tier.is_arbiter ? "arbiter" : "compute" };
  const members = sets.flatMap(set =>
    set.instances.map(one => ({ ...one, set: set.name, ...role })),
  );
  return members.filter(instance => instance.target_state !== "Expelled");
}
const membersOf = cluster => cluster.tiers.flatMap(tier => membersIn(tier));
const storageSetsOf = cluster =>
  cluster.tiers
    .filter(tier => tier.bucket_count)
    .flatMap(tier => tier.replicasets)
    .filter(set => set.state !== "expelled");
const isHealthy = instance => instance.current_state === "Online" && instance.reachable !== false;
const failureDomainOf = instance =>
  Object.entries(instance.failure_domain)
    .map(([key, value]) => (key === "DC" ? value : `${key.toLowerCase()} ${value}`))
    .join(", ");
const dataCenterOf = instance =>
  instance.failure_domain.DC ?? (failureDomainOf(instance) || "no failure domain");

/** The load of one instance, including that before any restart. */
class InstanceLoad {
  /** The periods, oldest first, as `{ end, statements, meanUs, p99Us }`. */
  samples = [];
  /** The last report as JSON, and the time at which it was requested. */
  report = null;
  requestedAt = -Infinity;

  get end() {
    return this.samples.at(-1)?.end;
  }

  /** Adds a `report` of periods of `period` seconds, which was made between the two times. */
  add(instance, report, period, requestedAt, now) {
    const text = JSON.stringify(report),
      count = report.statements.length;
    // The report of an instance that has been idle for five minutes no longer changes.
    const hasNewPeriod = text !== this.report || now - this.end > period + 2;
    if (count && hasNewPeriod) {
      // The last period ended after the previous request. Keeping the known phase where possible
      // prevents the samples from shifting at every refresh.
      const earliest = Math.max(text === this.report ? 0 : this.requestedAt, requestedAt - period);
      const middle = (earliest + now) / 2,
        known = this.end ?? middle;
      const expected = known + period * Math.round((middle - known) / period);
      const end = Math.round(clamp(expected, earliest, now));
      const reported = report.statements.map((statements, k) => ({
        end: end - (count - 1 - k) * period,
        statements,
        meanUs: report.mean_us[k],
        p99Us: report.p99_us[k],
      }));
      const isEarlier = sample =>
        sample.end < reported[0].end - period / 2 && sample.end > now - HISTORY_SECONDS - period;
      this.samples = [...this.samples.filter(isEarlier), ...reported];
    }
    Object.assign(this, { instance, report: text, requestedAt });
  }
}

class ClusterHistory {
  /** The last response, and the time of its arrival. */
  cluster = null;
  now = -Infinity;
  /** The length of a period of load, in seconds. */
  period = 5;
  /** An `InstanceLoad` for each instance ID. */
  loads = new Map();

  /** Adds the response `cluster`, which was requested at `requestedAt` and arrived at `now`. */
  add(cluster, requestedAt, now) {
    if (cluster.uuid !== this.cluster?.uuid) this.loads.clear();
    if (!this.loads.size || Math.abs(now - this.now) > GAP_SECONDS_MAX) this.forgetChanges();
    Object.assign(this, { cluster, now, period: cluster.activity?.load_seconds ?? this.period });
    for (const instance of membersOf(cluster)) {
      const report = cluster.activity?.load[instance.id];
      if (!report) continue;
      if (!this.loads.has(instance.id)) this.loads.set(instance.id, new InstanceLoad());
      this.loads.get(instance.id).add(instance, report, this.period, requestedAt, now);
    }
    this.noteFailures();
    this.noteReplicaSets();
    const oldest = now - HISTORY_SECONDS;
    this.events = this.events.filter(event => event.time > oldest);
    this.outages = this.outages.filter(outage => (outage.end ?? now) > oldest);
    while (this.buckets[1]?.time < oldest) this.buckets.shift();
  }

  forgetChanges() {
    /** The changes, oldest first, as `{ number, time, kind, subjects, buckets }`. */
    this.events = [];
    this.eventCount = 0;
    /** The intervals in which an instance was down, as `{ start, end }`. */
    this.outages = [];
    /** Each distribution of the buckets, as `{ time, counts, moved }`, with counts by set name. */
    this.buckets = [];
    /** The names of the instances that are down, and the last leader of each replica set. */
    this.down = new Set();
    this.leaders = new Map();
  }

  /** Records a change of `kind` at `time`, or adds it to a recent event. Returns the event. */
  note(kind, subject, time = this.now) {
    let event = this.events.findLast(event => event.kind === kind);
    if (!event || this.now - event.extendedAt > EVENT_SECONDS) {
      event = { time, kind, subjects: new Set(), buckets: 0 };
      this.events.push(event);
      this.events.sort((a, b) => a.time - b.time);
      const first = ++this.eventCount - this.events.length + 1;
      this.events.forEach((event, position) => (event.number = first + position));
    }
    event.subjects.add(subject);
    event.extendedAt = this.now;
    return event;
  }

  noteFailures() {
    const { cluster, now, down } = this,
      members = membersOf(cluster);
    let start = now;
    for (const instance of members) {
      // Each sign alone is unreliable: a busy instance may report late, and a new ring leader has
      // not heard from anyone yet. An instance that has never reported may still be joining.
      const reports = Boolean(cluster.activity?.load[instance.id]);
      const isKnown = this.loads.has(instance.id) || !this.buckets.length;
      if (!down.has(instance.name) && !reports && !isHealthy(instance) && isKnown) {
        down.add(instance.name);
        // A failure is confirmed only after the election that it causes, so it is dated to the
        // instance's last report.
        const time = Math.max(this.loads.get(instance.id)?.requestedAt ?? now, now - EVENT_SECONDS);
        if (this.buckets.length)
          start = Math.min(start, this.note("down", instance.name, time).time);
      } else if (reports && isHealthy(instance) && down.delete(instance.name)) {
        this.note("up", instance.name);
      }
    }
    const isDegraded = members.some(instance => down.has(instance.name));
    const current = this.outages.find(outage => outage.end === null);
    if (isDegraded && !current) this.outages.push({ start, end: null });
    if (!isDegraded && current) current.end = now;
  }

  noteReplicaSets() {
    const sets = storageSetsOf(this.cluster),
      previous = this.buckets.at(-1)?.counts;
    let moved = 0;
    for (const set of sets) {
      if (previous && !previous.has(set.name)) this.note("added", set.name);
      const leader = set.instances.find(instance => instance.id === set.leader)?.name;
      if (leader && leader !== (this.leaders.get(set.name) ?? leader)) this.note("leader", leader);
      if (leader) this.leaders.set(set.name, leader);
      const gained = previous ? set.buckets - (previous.get(set.name) ?? 0) : 0;
      if (gained > 0) {
        this.note("moved", set.name).buckets += gained;
        moved += gained;
      }
    }
    if (moved || previous?.size !== sets.length) {
      const counts = new Map(sets.map(set => [set.name, set.buckets]));
      this.buckets.push({ time: this.now, counts, moved });
    }
  }

  /**
   * Returns the load of the cluster at each second of `times`, as an average over the preceding
   * period: `rates`, the statements per second for each name that `groupOf` gives to an instance;
   * `meanUs`; and `p99Us`, the greatest 99th percentile of any instance. Without statements, the
   * latencies are null. `times` ends with the last second for which all running instances have
   * reported.
   */
  load(groupOf) {
    const { period, now } = this,
      loads = [...this.loads.values()].filter(load => load.end);
    const isRunning = load => this.cluster.activity?.load[load.instance.id]?.statements.length;
    const last = Math.min(Math.floor(now), ...loads.filter(isRunning).map(load => load.end));
    const earliest = Math.min(last + 1, ...loads.map(load => load.samples[0].end));
    const first = Math.max(earliest, Math.ceil(now - HISTORY_SECONDS));
    const times = Array.from({ length: last - first + 1 }, (_, k) => first + k);
    const [statements, spentUs, p99Us] = [0, 1, 2].map(() => times.map(() => 0));
    const rates = new Map();
    for (const { instance, samples } of loads) {
      const group = groupOf(instance);
      if (!rates.has(group))
        rates.set(
          group,
          times.map(() => 0),
        );
      const rate = rates.get(group);
      for (const sample of samples) {
        // Periods of different instances do not coincide, so each counts by its overlap.
        for (let offset = 1 - period; offset < period; offset++) {
          const k = sample.end + offset - first;
          if (k < 0 || k >= times.length) continue;
          const share = sample.statements * (1 - Math.abs(offset) / period);
          rate[k] += share / period;
          statements[k] += share;
          spentUs[k] += share * sample.meanUs;
          if (offset <= 0) p99Us[k] = Math.max(p99Us[k], sample.p99Us);
        }
      }
    }
    return {
      times,
      rates,
      meanUs: spentUs.map((us, k) => (statements[k] ? us / statements[k] : null)),
      p99Us: p99Us.map(us => us || null),
    };
  }
}
