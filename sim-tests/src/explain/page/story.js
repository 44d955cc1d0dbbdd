// The story: the selected message's steps among the faults and leader changes, one row each. A
// message moves in microseconds and a fault lasts for seconds, so no linear axis can show both.
const COLUMN = 58, ROW = 22;
// This many rows stay unfolded before each step.
const CONTEXT = 1;
// Without a message, this many events before the violation are shown.
const RECENT = 16;
// In a larger cluster, only the machines that the rows mention get a column.
const COLUMNS_MAX = 8;

// Returns the message's steps. A step that only repeats an earlier one is counted on that one.
function stepRows() {
  const rows = new Map();
  for (const step of paths.get(state.message)?.steps ?? []) {
    const way = route(step), isLost = way?.came_us === null;
    const to = step.kind === "send" && way ? ` to ${lanes[way.to]}` : "";
    const said = step.text.startsWith("answers") ? step.text : step.text + to;
    const text = `${lanes[step.lane]} ${said}${isLost ? ", which never arrives" : ""}`;
    const key = step.kind === "send" && !step.text.startsWith("answers") ? text : rows.size;
    if (rows.has(key)) rows.get(key).count++;
    else {
      const { at_us, lane } = step, event = flights[step.flight];
      rows.set(key, { at_us, lane, way, text, event, style: `step ${step.kind}`, count: 1 });
    }
  }
  return [...rows.values()];
}

function contextRows() {
  const row = (m, text) => ({ at_us: m.at_us, lane: m.lane, text, event: m, style: m.kind });
  const elections = new Map(leaderSpans(state.partition).map(led => [led.moment, led]));
  const change = m => {
    const isr = /ISR: .*(?=, version)/.exec(m.text)?.[0].replaceAll(" Whole", "");
    const led = elections.get(m);
    if (state.partition === null) return row(m, `partition ${m.partition}: ${m.text}`);
    if (!led) return row(m, isr);
    const text = led.epoch ? `${lanes[m.lane]} becomes the leader in epoch ${led.epoch}`
      : "the partition has no leader";
    return { ...row(m, `${text}; ${isr}`), isElection: true };
  };
  // The storage world has only operations, and the gossip world only its members' verdicts.
  const others = changes.length ? [] : [...ofKind("disk"), ...ofKind("control")];
  return [
    ...faults.map(m => row(m, (/^[A-Z]\w+ \{/.test(m.text) ? "fault: " : "") + faultName(m.text))),
    ...[...processEvents, ...others].map(m => row(m, `${lanes[m.lane]} ${m.text}`)),
    ...changes.filter(m => state.partition === null || m.partition === state.partition).map(change),
  ];
}

// Replaces the rows that are far from every step with one that unfolds them.
function fold(rows) {
  const isStep = row => row.style.startsWith("step");
  const [first, last] = [rows.findIndex(isStep), rows.findLastIndex(isStep)];
  const violation = rows.findIndex(row => row.event === state.violation);
  const anchor = violation < 0 ? rows.length : violation;
  const leader = rows.findLastIndex((row, at) => row.isElection && at < first);
  const holders = new Set(rows.filter(row => row.style === "step disk").map(row => row.lane));
  const endsHolder = row => row.style === "process" && holders.has(row.lane)
    && row.event.text !== "starts";
  const isKept = (row, at) => at === violation || (first < 0
    ? at < anchor && at >= anchor - RECENT
    : at === leader || at <= last && (at > first && (row.isElection || endsHolder(row))
      || rows.slice(at, at + CONTEXT + 1).some(isStep)));
  const folded = [];
  for (const [at, row] of rows.entries()) {
    if (isKept(row, at)) folded.push(row);
    else if (folded.at(-1)?.hidden) folded.at(-1).hidden.push(row);
    else folded.push({ at_us: row.at_us, style: "fold", hidden: [row] });
  }
  return folded.map(row => row.hidden?.length === 1 ? row.hidden[0] : row);
}

function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

// Draws one row of the lanes: the state of each machine, and the row's dot or arrow.
function rowPicture(row, columns, leaders) {
  const cx = lane => (columns.indexOf(lane) + .5) * COLUMN, cy = ROW / 2;
  const picture = shape("svg", { width: columns.length * COLUMN, height: ROW });
  if (row.hidden) return picture;
  const mark = d => picture.append(shape("path", { class: "mark", d }));
  for (const lane of columns) {
    const line = name => picture.append(
      shape("line", { class: name, x1: cx(lane), x2: cx(lane), y1: 0, y2: ROW }));
    if (spanAt(cutSpans, row.at_us)?.lanes.includes(lane)) line("cut");
    const status = spanAt(processSpans[lane], row.at_us)?.status;
    if (!status) continue;
    line(status === "up" && spanAt(leaders, row.at_us)?.lane === lane ? "leader" : status);
  }
  const crossAt = px => mark(`M${px - 4} ${cy - 4}l8 8m0 -8l-8 8`);
  if (row.way) {
    const [a, b] = [cx(row.way.from), cx(row.way.to)], back = Math.sign(a - b);
    const isLost = row.way.came_us === null, tip = b + back * (isLost ? COLUMN / 2 : 5);
    mark(`M${a} ${cy}H${tip}`);
    if (isLost) crossAt(tip); else mark(`M${tip} ${cy}l${back * 6} -3v6z`);
  }
  const origin = row.way?.from ?? row.lane;
  if (row.style === "violation") mark(`M0 ${cy}H${columns.length * COLUMN}`);
  else if (row.style.endsWith("loss")) mark(`M${cx(origin) - 6} ${cy - 6}l12 12m0 -12l-12 12`);
  else if (columns.includes(origin)) {
    picture.append(shape("circle", { class: "mark", cx: cx(origin), cy, r: 4 }));
  }
  return picture;
}

function tellStory() {
  const found = violations.filter(m => m === state.violation)
    .map(m => ({ at_us: m.at_us, text: m.text, event: m, style: m.kind }));
  const steps = stepRows(), leaders = leaderSpans(state.partition);
  const rows = fold([...contextRows(), ...steps, ...found].sort((a, b) => a.at_us - b.at_us));
  const used = new Set(rows.flatMap(row => [row.lane, row.way?.from, row.way?.to]));
  const columns = [...lanes.keys()].filter(lane => lane === CLIENTS ? steps.length
    : lane !== WORLD && (lanes.length - FIRST_MACHINE <= COLUMNS_MAX || used.has(lane)));
  const render = row => {
    const text = row.hidden ? `${row.hidden.length} more events`
      : row.text + (row.count > 1 ? ` (${row.count} times)` : "");
    const line = element("div", `row ${row.style}`,
      element("span", "time", row.hidden ? "⋮" : seconds(row.at_us)),
      rowPicture(row, columns, leaders), element("span", "what", text));
    line.title = row.event?.text ?? text;
    line.tabIndex = 0;
    line.onclick = () => row.hidden ? line.replaceWith(...row.hidden.map(render)) : zoomTo(row);
    line.onkeydown = event => { if (event.key === "Enter") line.click(); };
    return line;
  };
  const names = columns.map((lane, at) => shape("text", { x: (at + .5) * COLUMN, y: 15 },
    lane === CLIENTS ? "clients" : `m${lane - FIRST_MACHINE}`));
  const place = state.partition === null ? ""
    : ` in partition ${state.partition} ('${topics.get(state.partition) ?? "unknown"}')`;
  const title = steps.length ? `The path of ${state.message}${place}` : `Events${place}`;
  const head = element("div", "row head", element("span", "time", "time"),
    shape("svg", { width: columns.length * COLUMN, height: ROW }, ...names),
    element("span", "what", title));
  $("story").replaceChildren(head, ...rows.map(render));
}
