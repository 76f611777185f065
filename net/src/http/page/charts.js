// The charts of throughput, latency and buckets, and the list of the events that they mark.

/** The number of colors. If a chart has more series, the last one is the sum of the rest. */
const SERIES_MAX = 6;
/** The shortest time axis, in seconds. It grows with the history. */
const AXIS_SECONDS_MIN = 60;
const colorOf = position => `--color: var(--series-${Math.min(position, SERIES_MAX - 1)})`;
const swatch = color => make("span", { class: "swatch", style: color });
const percent = fraction => `${(100 * fraction).toFixed(2)}%`;

/**
 * Returns an axis from 0 to at least `greatest`: its `ticks`, and the function `at`, which maps a
 * value to a fraction of the height.
 */
function linearAxis(greatest) {
  const quarter = Math.max(greatest, 4) / 4,
    power = 10 ** Math.floor(Math.log10(quarter));
  const step = power * [1, 2, 5, 10].find(factor => factor * power >= quarter);
  const count = Math.ceil((4 * quarter) / step);
  const ticks = Array.from({ length: count + 1 }, (_, k) => k * step);
  return { ticks, at: value => value / (count * step), format: short.format };
}

/** Returns a logarithmic axis of microseconds that covers `values`, like `linearAxis`. */
function latencyAxis(values) {
  const powers = values.filter(us => us !== null).map(us => Math.log10(Math.max(us, 10)));
  const low = Math.floor(Math.min(3, ...powers)),
    high = Math.ceil(Math.max(low + 2, ...powers));
  const ticks = Array.from({ length: high - low + 1 }, (_, k) => 10 ** (low + k));
  return { ticks, at: us => (Math.log10(Math.max(us, 10)) - low) / (high - low), format: duration };
}

/** Converts `[name, values]` pairs to at most `SERIES_MAX` series, each on top of the previous. */
function stack(groups) {
  if (groups.length > SERIES_MAX) {
    const rest = groups.slice(SERIES_MAX - 1);
    const totals = rest[0][1].map((_, k) => sum(rest.map(([, values]) => values[k])));
    groups = [...groups.slice(0, SERIES_MAX - 1), [`${rest.length} others`, totals]];
  }
  let top = null;
  return groups.map(([name, values], position) => {
    const base = top ?? values.map(() => 0);
    top = values.map((value, k) => base[k] + value);
    return { name, color: colorOf(position), base, values: top };
  });
}

/**
 * Draws `series` over the time axis of `frame`. Each series has one of its `values` for each of
 * `times`, or null for a gap, and is filled down to its `base` if it has one. The positions are
 * percentages, so the drawing fits any width without scaling its text. `hasNumbers` adds the
 * markers of events, and `hasBands` shades the intervals in which an instance was down.
 */
function plot(frame, { times, series, axis, description, hasNumbers, hasBands = true }) {
  const { start, end, history } = frame;
  const x = time => (time - start) / (end - start),
    y = value => 1 - axis.at(value);
  const point = (value, k) => `${x(times[k]).toFixed(4)},${y(value).toFixed(4)}`;
  const line = values =>
    values
      .map((value, k) =>
        value === null ? "" : `${isPresent(values[k - 1]) ? "L" : "M"}${point(value, k)}`,
      )
      .join("");
  const areas = series
    .filter(({ base }) => base?.length)
    .map(({ color, base, values }) => {
      const d = `${line(values)}L${base.map(point).reverse().join("L")}Z`;
      return make("path", { class: "area", style: color, d });
    });
  // Where a stacked series is zero, the line of the series below it must be the visible one.
  const strokes = series
    .toReversed()
    .map(({ color, values }) => make("path", { class: "stroke", style: color, d: line(values) }));
  const rules = axis.ticks.map(tick => [
    make("line", { x2: "100%", y1: percent(y(tick)), y2: percent(y(tick)) }),
    make("text", { x: -6, y: percent(y(tick)), dy: 4, "text-anchor": "end" }, axis.format(tick)),
  ]);
  const bands = history.outages.map(outage => {
    const [from, to] = [outage.start, outage.end ?? end].map(time => clamp(x(time), 0, 1));
    return make("rect", {
      class: "band",
      x: percent(from),
      width: percent(to - from),
      height: "100%",
    });
  });
  const drawing = make(
    "svg",
    { viewBox: "0 -.01 1 1.02", y: "-1%", height: "102%", preserveAspectRatio: "none" },
    areas,
    strokes,
  );
  return div(
    "plot number",
    make(
      "svg",
      { role: "img", "aria-label": description },
      make("g", {}, rules),
      make("g", {}, hasBands && bands),
      drawing,
      make("g", {}, timeLabels(frame, x)),
      hasNumbers && markers(history.events, x),
    ),
  );
}

function timeLabels({ start, end }, x) {
  const step = end - start <= 120 ? 30 : 60,
    labels = [];
  for (let time = Math.ceil(start / step) * step; time <= end; time += step) {
    const position = { x: percent(x(time)), y: "100%", dy: 16 };
    // Seconds are shown only if they differ between the labels.
    const text = clock.format(time * 1000).slice(0, step < 60 ? 8 : 5);
    labels.push(
      make("line", { x1: position.x, x2: position.x, y1: "100%", y2: "103%" }),
      x(time) < 0.96 && make("text", { ...position, "text-anchor": "middle" }, text),
    );
  }
  return labels;
}

/** The class, and thus the color, of each kind of event. */
const EVENT_CLASSES = {
  down: "outage",
  leader: "risk",
  up: "fine",
  added: "notice",
  moved: "notice",
};

/** Draws a numbered marker for each of `events`. Markers that would overlap are staggered. */
function markers(events, x) {
  let level = 0;
  return events
    .map((event, k) => {
      level = k && x(event.time) - x(events[k - 1].time) < 0.03 ? (level + 1) % 4 : 0;
      const position = percent(x(event.time)),
        y = 19 * level - 4;
      return make(
        "g",
        { class: `marker ${EVENT_CLASSES[event.kind]}` },
        make("line", { x1: position, x2: position, y1: y, y2: "100%" }),
        make("circle", { cx: position, cy: y, r: 9 }),
        make("text", { x: position, y: y + 4, "text-anchor": "middle" }, event.number),
      );
    })
    .reverse();
}

/** Returns a card with a `title`, the current `figure` and its `unit`, a legend and a plot. */
function chart(frame, { id, title, figure, unit, note, ...content }) {
  const legend = content.series.map(({ name, color }) => span("nowrap", swatch(color), name));
  return make(
    "section",
    { id, class: content.hasNumbers ? "card wide" : "card" },
    div("row", make("h2", {}, title), div("legend dim", legend)),
    div("row number", span("figure", figure), span("dim", unit), span("dim small", note)),
    plot(frame, content),
  );
}

function throughputChart(frame, { times, rates }, silent) {
  const series = stack([...rates].sort(([a], [b]) => compareNames(a, b)));
  const totals = series.at(-1)?.values ?? [],
    peak = Math.max(0, ...totals);
  const [current, greatest] = [totals.at(-1) ?? 0, peak].map(whole.format);
  return chart(frame, {
    id: "throughput",
    title: "Throughput",
    figure: current,
    unit: "statements per second",
    note: silent
      ? `Without the earlier load of ${plural(silent, "stopped instance")}`
      : `Peak: ${greatest}`,
    times,
    series,
    axis: linearAxis(1.2 * peak),
    hasNumbers: true,
    description: `Statements per second over time: ${current} now, and at most ${greatest}`,
  });
}

/** The last bound of the server's histogram. A greater percentile is only known to exceed it. */
const LATENCY_BOUND_MAX_US = 10e6;

function latencyChart(frame, { times, meanUs, p99Us }) {
  const [mean, p99] = [meanUs, p99Us].map(values =>
    isPresent(values.at(-1)) ? duration(values.at(-1)) : "–",
  );
  const bound = `${p99Us.at(-1) > LATENCY_BOUND_MAX_US ? ">" : "≤"} ${p99}`;
  const series = [
    { name: "mean", color: colorOf(0), values: meanUs },
    { name: "p99, slowest instance", color: colorOf(3), values: p99Us },
  ];
  return chart(frame, {
    id: "latency",
    title: "Latency",
    figure: mean,
    unit: "per statement",
    note: p99Us.at(-1) ? `p99 ${bound}` : "Idle",
    times,
    series,
    axis: latencyAxis([...meanUs, ...p99Us]),
    description: `Statement latency over time: the mean is ${mean}, and p99 ${bound}`,
  });
}

function bucketChart(frame) {
  const { buckets, cluster } = frame.history,
    sets = storageSetsOf(cluster);
  // Each distribution holds until the next one.
  const times = buckets.flatMap(({ time }, k) => [time, buckets[k + 1]?.time ?? frame.end]);
  const counts = name => buckets.flatMap(({ counts }) => Array(2).fill(counts.get(name) ?? 0));
  const names = new Set(
    [sets.map(set => set.name), ...buckets.map(({ counts }) => [...counts.keys()])].flat(),
  );
  const series = stack([...names].map(name => [name, counts(name)]));
  const moved = whole.format(
    sum(buckets.filter(({ time }) => time > frame.start).map(({ moved }) => moved)),
  );
  const left = sum(sets.map(set => Math.max(0, set.buckets_wanted - set.buckets)));
  // A replica set gets its share only when it is ready.
  const balance = sets.some(set => set.state === "not-ready") ? "Not yet balanced" : "Balanced";
  return chart(frame, {
    id: "buckets",
    title: "Buckets",
    figure: moved,
    unit: "moved",
    note: left ? `${whole.format(left)} to move` : balance,
    times,
    series,
    hasBands: false,
    axis: linearAxis(Math.max(0, ...(series.at(-1)?.values ?? []))),
    description: `Buckets of each replica set over time: ${moved} have moved`,
  });
}

/** Lists `names` of instances or replica sets, with a data center in place of all its members. */
function summarize(names, members = []) {
  const rest = new Set(names),
    centers = [];
  for (const [center, instances] of Map.groupBy(members, instance => instance.failure_domain.DC)) {
    // An instance that joined later must not change the description of an earlier event.
    const newest = Math.max(...members.filter(({ name }) => names.has(name)).map(({ id }) => id));
    const earlier = instances.filter(({ id }) => id <= newest);
    if (center && earlier.length > 1 && earlier.every(({ name }) => names.has(name))) {
      centers.push(`data center ${center}`);
      earlier.forEach(({ name }) => rest.delete(name));
    }
  }
  const all = [...centers, ...rest];
  return list.format(all.length > 3 ? [...all.slice(0, 2), `${all.length - 2} others`] : all);
}

function describe({ kind, subjects, buckets }, members) {
  switch (kind) {
    case "down":
      return `Lost ${summarize(subjects, members)}`;
    case "up":
      return `Recovered ${summarize(subjects, members)}`;
    case "leader":
      return `New leader${subjects.size > 1 ? "s" : ""}: ${summarize(subjects)}`;
    case "added":
      return `Added replica set ${summarize(subjects)}`;
    case "moved":
      return `Moved ${plural(buckets, "bucket")} to ${summarize(subjects)}`;
  }
}

function eventList({ events, cluster }) {
  const members = membersOf(cluster);
  const items = events
    .toReversed()
    .map(event =>
      make(
        "li",
        { class: EVENT_CLASSES[event.kind] },
        make("b", {}, event.number),
        span("dim number", clock.format(event.time * 1000)),
        span("", describe(event, members)),
      ),
    );
  return make(
    "section",
    { id: "events", class: "card" },
    make("h2", {}, "Events"),
    items.length
      ? make("ol", { class: "events", tabindex: 0, "aria-label": "Events, newest first" }, items)
      : make(
          "p",
          { class: "dim" },
          "Failures, new leaders and bucket moves appear here while this page is open.",
        ),
  );
}

/** Returns the cards of the three charts and of the events. */
function showHistory(history) {
  const members = membersOf(history.cluster);
  const hasDataCenters = new Set(members.map(dataCenterOf)).size > 1;
  const load = history.load(hasDataCenters ? dataCenterOf : instance => instance.set);
  const end = history.now,
    oldest = Math.min(load.times[0] ?? end, history.buckets[0]?.time ?? end);
  const frame = {
    history,
    end,
    start: clamp(oldest, end - HISTORY_SECONDS, end - AXIS_SECONDS_MIN),
  };
  const silent = members.filter(({ id, name }) => history.down.has(name) && !history.loads.has(id));
  return [
    throughputChart(frame, load, silent.length),
    eventList(history),
    latencyChart(frame, load),
    bucketChart(frame),
  ];
}
