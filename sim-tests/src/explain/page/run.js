// The recorded run, what can be derived from it, and what the user has selected.
const { heading, lanes, moments, flights, cuts } = timeline;
const paths = new Map(Object.entries(timeline.paths));
const WORLD = 0, CLIENTS = 1, FIRST_MACHINE = 2;
const KINDS = {
  violation: ["#e5172f", "violations"], fault: ["#e07b00", "faults"],
  process: ["#8a8f98", "processes"], partition: ["#0a8f6c", "leaders and ISRs"],
  raft: ["#b06ad6", "metadata group"], replica: ["#1f77c9", "replication"],
  call: ["#c2408e", "calls"], control: ["#9a7b1c", "control"],
  client: ["#3d9a35", "clients"], disk: ["#7d6a58", "disks"] };
const $ = id => document.getElementById(id);
const time = one => one.at_us ?? one.sent_us;
const seconds = us => (us / 1e6).toFixed(4) + " s";
const end = flights.reduce((most, f) => Math.max(most, f.came_us ?? f.sent_us),
  Math.max(1, moments.at(-1)?.at_us ?? 0));
const state = { from: 0, to: end, hidden: new Set(), partition: null, message: null, lane: null,
  word: "", chosen: null, cone: null, violation: null };

// Creates an element. Strings among its children become text, never markup.
function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

const ofKind = kind => moments.filter(m => m.kind === kind);
const violations = ofKind("violation"), changes = ofKind("partition");
const faults = ofKind("fault").filter((m, at, all) =>
  ![m, all[at + 1]].some(one => one?.text === "rejected by the fault budget"));
const topics = new Map(changes.map(m => [m.partition, /^'([^']*)'/.exec(m.text)[1]]));

// Shortens `Isolate { node: 99, for_ms: 3000 }`: its node is a random number, not a machine.
function faultName(text) {
  const name = /^([A-Z]\w+) \{/.exec(text)?.[1], ms = /(?:for|down)_ms: (\d+)/.exec(text)?.[1];
  if (!name) return text;
  return ms ? `${name}, ${ms < 1e3 ? ms + " ms" : (ms / 1e3).toFixed(1) + " s"}` : name;
}

// Turns changes of a value into spans of time.
const spans = marks => marks.map((mark, at) => ({ ...mark, to: marks[at + 1]?.from ?? end }));
const spanAt = (all, us) => all.findLast(span => span.from <= us);
const processEvents = ofKind("process");
const processSpans = lanes.map((_, lane) => {
  const own = processEvents.filter(m => m.lane === lane);
  const status = text => /^(starts|resumes|begins)/.test(text) ? "up"
    : text === "pauses" ? "paused" : "down";
  return spans(own.length ? own.map(m => ({ from: m.at_us, status: status(m.text) }))
    : [{ from: 0, status: "up" }]);
});
const cutSpans = spans(cuts.map(([from, lanes]) => ({ from, lanes })));
function leaderSpans(partition) {
  const marks = changes.filter(m => m.partition === partition).map(m =>
    ({ from: m.at_us, lane: m.lane, epoch: /in epoch (\d+)/.exec(m.text)?.[1], moment: m }));
  return spans(marks.filter((mark, at) =>
    mark.lane !== marks[at - 1]?.lane || mark.epoch !== marks[at - 1].epoch));
}

// Returns the message and the partition that a violation is about, as far as its text tells.
function suspects({ text }) {
  const number = pattern => Number(pattern.exec(text)?.[1] ?? NaN);
  const topic = [...topics].find(([, name]) => text.includes(`'${name}'`));
  let partition = number(/partition (\d+)/);
  if (!topics.has(partition)) partition = topic?.[0] ?? null;
  const [entry, offset] = [number(/(?:entry|index) (\d+)/), number(/offset (\d+)/)];
  const isThere = place => place[0] === partition && (place[1] === entry || place[2] === offset);
  const words = (text.match(/\w[\w.\/-]*\w/g) ?? []).filter(word => /\D/.test(word));
  const named = words.find(word => /\d/.test(word) && paths.has(word));
  const message = named ?? [...paths].find(([, path]) => path.places.some(isThere))?.[0] ?? null;
  return { message, isNamed: !!named, partition: paths.get(message)?.places[0]?.[0] ?? partition };
}

// Returns the lanes between which a step moves its message, and whether the message arrives.
function route(step) {
  const flight = flights[step.flight];
  if (flight) return { from: flight.from, to: flight.to, came_us: flight.came_us };
  if (step.kind === "request") return { from: CLIENTS, to: step.lane, came_us: step.at_us };
  const isReply = ["ack", "failure", "read"].includes(step.kind);
  return isReply ? { from: step.lane, to: CLIENTS, came_us: step.at_us } : null;
}

// Finds, for each lane, the latest time that can have influenced an event, by following delivered
// messages backwards (Lamport's happened-before).
const arrivals = flights.filter(f => f.came_us !== null).sort((a, b) => b.came_us - a.came_us);
function causalPast(one) {
  const front = new Array(lanes.length).fill(-1);
  const at = one.at_us ?? one.came_us ?? one.sent_us;
  front[WORLD] = front[CLIENTS] = at;
  if (one.lane >= FIRST_MACHINE) front[one.lane] = at;
  else if (one.to !== undefined) {
    front[one.to] = one.came_us ?? -1;
    front[one.from] = one.sent_us;
  } else {
    // A global event depends on every machine that has an event for its partition.
    const of = state.partition ?? one.partition;
    for (const m of moments) if (of === null || m.partition === of) front[m.lane] = at;
  }
  for (const f of arrivals) {
    if (front[f.to] >= f.came_us && front[f.from] < f.sent_us) front[f.from] = f.sent_us;
  }
  return front;
}
const isCause = one => one.at_us !== undefined ? one.at_us <= state.cone[one.lane]
  : one.came_us !== null ? one.came_us <= state.cone[one.to] : one.sent_us <= state.cone[one.from];

const isShown = one => !state.hidden.has(one.kind)
  && (state.partition === null || one.partition === state.partition
    || one.partition === null && !["call", "client"].includes(one.kind))
  && (state.lane === null || one.lane === WORLD
    || [one.lane, one.from, one.to].includes(state.lane))
  && (!state.word || one.kind === "violation" || one.text.toLowerCase().includes(state.word))
  && (!$("cone").checked || !state.cone || isCause(one));
