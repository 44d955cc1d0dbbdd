// The chart: a lane per node along a linear time axis.
const canvas = $("canvas"), pen = canvas.getContext("2d");
const LEFT = 92, RIGHT = 16, TOP = 30, LANE_HEIGHT = 30, LABEL_HEIGHT = 13;
// Messages and minor events are drawn only when at most this many are in view.
const DETAILS_MAX = 600;
// They are labelled when at most this many are in view.
const LABELLED_MAX = 150;
const MAJOR = ["violation", "fault", "partition", "process"];
let width = 0, height = 0, drawn = [], labels = [], colors = {};
const x = us => LEFT + (us - state.from) / (state.to - state.from) * (width - LEFT - RIGHT);
const y = lane => TOP + (height - TOP) * (lane + .5) / lanes.length;
const timeAt = px => state.from + (px - LEFT) / (width - LEFT - RIGHT) * (state.to - state.from);
$("picture").style.height = TOP + lanes.length * LANE_HEIGHT + "px";

// Resolves a colour of the style sheet for the current theme.
function color(name) {
  if (!colors[name]) {
    canvas.style.color = `var(--${name})`;
    colors[name] = getComputedStyle(canvas).color;
  }
  return colors[name];
}

function draw() {
  const scale = devicePixelRatio || 1;
  ({ width, height } = $("picture").getBoundingClientRect());
  [canvas.width, canvas.height] = [width * scale, height * scale];
  pen.setTransform(scale, 0, 0, scale, 0, 0);
  pen.font = "12px system-ui, sans-serif";
  [labels, colors] = [[], {}];
  const inView = one => (one.came_us ?? time(one)) >= state.from && time(one) <= state.to;
  const visible = [...flights, ...moments].filter(one => inView(one) && isShown(one));
  const planned = new Set(faults);
  const major = visible.filter(one => one.kind === "fault" ? planned.has(one)
    : MAJOR.includes(one.kind));
  const details = visible.filter(one => !MAJOR.includes(one.kind));
  const isClose = details.length <= DETAILS_MAX && state.to - state.from < end / 4;
  drawn = isClose || details.length <= LABELLED_MAX ? [...details, ...major] : major;
  drawAxes();
  pen.beginPath(); pen.rect(LEFT - 6, 0, width, height); pen.clip();
  drawLanes();
  for (const one of drawn) (one.lane === undefined ? drawFlight : drawMoment)(one);
  drawPath();
  drawLabels(details.length <= LABELLED_MAX ? drawn : major);
  if (state.chosen) drawSelection(state.chosen);
}

function stroke(points, style, lineWidth = 1, dashes = []) {
  Object.assign(pen, { strokeStyle: style, lineWidth });
  pen.setLineDash(dashes);
  pen.beginPath();
  for (const point of points) pen.lineTo(...point);
  pen.stroke();
  pen.setLineDash([]);
}
function dot(px, py, radius, style) {
  pen.fillStyle = style;
  pen.beginPath(); pen.arc(px, py, radius, 0, 7); pen.fill();
}
function cross(px, py, size, style, lineWidth) {
  stroke([[px - size, py - size], [px + size, py + size]], style, lineWidth);
  stroke([[px - size, py + size], [px + size, py - size]], style, lineWidth);
}

function drawAxes() {
  const rough = (state.to - state.from) / 10, power = 10 ** Math.floor(Math.log10(rough));
  const step = [1, 2, 5, 10].map(n => n * power).find(n => n >= rough);
  const digits = Math.max(0, 6 - Math.floor(Math.log10(step)));
  pen.fillStyle = color("soft");
  for (let at = Math.max(0, Math.ceil(state.from / step)) * step; at <= state.to; at += step) {
    stroke([[x(at), 4], [x(at), height]], color("line"));
    const text = (at / 1e6).toFixed(digits) + " s";
    if (x(at) + pen.measureText(text).width + 4 < width) pen.fillText(text, x(at) + 4, 15);
  }
  for (const [lane, name] of lanes.entries()) {
    const isCrowded = y(1) - y(0) < 11 && lane % Math.ceil(11 / (y(1) - y(0))) !== 0;
    if (!isCrowded) pen.fillText(lane === WORLD ? "faults" : name, 14, y(lane) + 4);
  }
}

function drawLanes() {
  const band = ({ from, to }, lane, name, thick, dashes) => {
    const [a, b] = [Math.max(LEFT, x(from)), Math.min(width, x(to))];
    if (b > a) stroke([[a, y(lane)], [b, y(lane)]], color(name), thick, dashes);
  };
  for (const span of cutSpans) for (const lane of span.lanes) band(span, lane, "cut", y(1) - y(0));
  const leaders = leaderSpans(state.partition);
  for (const lane of lanes.keys()) {
    if (lane < FIRST_MACHINE) { band({ from: 0, to: end }, lane, "line", 1); continue; }
    for (const span of processSpans[lane]) {
      if (span.status === "down") band(span, lane, "bad", 1, [2, 3]);
      else band(span, lane, span.status, span.status === "up" ? 3 : 6);
      for (const led of leaders.filter(led => led.lane === lane && span.status === "up")) {
        const both = { from: Math.max(span.from, led.from), to: Math.min(span.to, led.to) };
        band(both, lane, "leader", 6);
      }
    }
  }
}

// Returns the ends of a message's line. One that never arrived ends a third of the way.
function flightLine(f, sent_us = f.sent_us) {
  const [a, b] = [y(f.from), y(f.to)];
  return [[x(sent_us), a],
    f.came_us === null ? [x(sent_us) + 12, a + (b - a) / 3] : [x(f.came_us), b]];
}
function drawFlight(f) {
  const line = flightLine(f);
  pen.globalAlpha = state.cone && !isCause(f) ? .15 : .55;
  stroke(line, KINDS[f.kind][0]);
  if (f.came_us === null) cross(...line[1], 3, KINDS[f.kind][0]);
  pen.globalAlpha = 1;
}
function drawMoment(m) {
  const [px, py] = [x(m.at_us), y(m.lane)];
  if (m === state.violation) stroke([[px, TOP], [px, height]], color("bad"), 2);
  const isMajor = MAJOR.includes(m.kind);
  pen.globalAlpha = !isMajor && state.cone && !isCause(m) ? .3 : 1;
  dot(px, py, m === state.violation ? 6 : m.lane === WORLD ? 4 : 2.5, KINDS[m.kind][0]);
  pen.globalAlpha = 1;
}
function drawPath() {
  const steps = paths.get(state.message)?.steps ?? [];
  for (const step of steps.filter(step => step.kind !== "read")) {
    const way = route(step), line = way && flightLine(way, step.at_us);
    if (line) stroke(line, color("path"), 1.5);
    if (line && way.came_us === null) cross(...line[1], 3, color("path"), 1.5);
    dot(x(step.at_us), y(step.kind === "ack" ? CLIENTS : step.lane), 4, color("path"));
  }
  for (const step of steps.filter(step => step.kind === "loss")) {
    dot(x(step.at_us), y(step.lane), 7, color("back"));
    cross(x(step.at_us), y(step.lane), 4, color("bad"), 2.5);
  }
}

// Draws a label unless it would overlap another. Returns whether it was drawn.
function label(text, near, row, name) {
  const long = pen.measureText(text).width + 10, at = Math.min(near, width - long);
  const overlaps = ([a, b, r]) => at < b && at + long > a && Math.abs(row - r) < LABEL_HEIGHT;
  if (near > width || near < LEFT || labels.some(overlaps)) return false;
  labels.push([at, at + long, row]);
  Object.assign(pen, { strokeStyle: color("back"), lineWidth: 3, fillStyle: color(name) });
  pen.strokeText(text, at + 4, row);
  pen.fillText(text, at + 4, row);
  return true;
}
// Draws as many labels as fit, the most important first.
function drawLabels(events) {
  const above = (text, us, lane, name) => label(text, x(us), y(lane) - 8, name);
  const of = kind => events.filter(one => one.kind === kind && one.lane !== undefined);
  const found = state.violation;
  if (found) above(found.text.split(":")[0], found.at_us, WORLD, "bad");
  if (y(1) - y(0) < LABEL_HEIGHT + 4) return;
  const ack = paths.get(state.message)?.steps.find(step => step.kind === "ack");
  if (ack) above(`${state.message} acknowledged`, ack.at_us, CLIENTS, "path");
  for (const led of leaderSpans(state.partition).filter(led => led.epoch && led.to > state.from)) {
    above(`epoch ${led.epoch}`, Math.max(led.from, state.from), led.lane, "leader");
  }
  for (const m of of("fault").filter(m => !/^(cut links|no link)/.test(m.text))) {
    above(faultName(m.text).slice(0, 32), m.at_us, WORLD, "fault");
  }
  for (const m of of("process").filter(m => !/^(starts|resumes)/.test(m.text))) {
    above(m.text.slice(0, 32), m.at_us, m.lane, "fault");
  }
  for (const m of ["disk", "client", "control"].flatMap(of)) {
    above(m.text.slice(0, 56), m.at_us, m.lane, "soft");
  }
  for (const f of events.filter(one => one.lane === undefined && y(1) - y(0) > 50)) {
    const [[ax, ay], [bx, by]] = flightLine(f);
    const along = part => label(f.text.slice(0, 44), ax + (bx - ax) * part, ay + (by - ay) * part,
      "soft");
    [.4, .6, .25].some(along);
  }
}
function drawSelection(one) {
  const line = one.lane === undefined ? flightLine(one) : [[x(one.at_us), y(one.lane)]];
  stroke(line, color("text"), 2);
  pen.beginPath(); pen.arc(...line.at(-1), 9, 0, 7); pen.stroke();
}

// Returns the drawn event nearest to a point, if one is near.
function nearest(px, py) {
  const distance = one => {
    if (one.lane !== undefined) return Math.hypot(x(one.at_us) - px, y(one.lane) - py) / 2;
    const [[ax, ay], [bx, by]] = flightLine(one), [dx, dy] = [bx - ax, by - ay];
    const part = Math.min(1, Math.max(0, ((px - ax) * dx + (py - ay) * dy) / (dx * dx + dy * dy)));
    return Math.hypot(ax + part * dx - px, ay + part * dy - py) + 1;
  };
  const near = drawn.filter(one => distance(one) < 7);
  return near.sort((a, b) => distance(a) - distance(b))[0] ?? null;
}

function show(from, to) {
  const span = Math.min(Math.max(50, to - from), end * 1.02);
  state.from = Math.min(Math.max(0, from), end * 1.02 - span);
  state.to = state.from + span;
  draw();
}
