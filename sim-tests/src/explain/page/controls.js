// The header, the controls, and the selection.
const ZOOM_US = 40_000, LEAD_US = 4_000_000, CAUSES_MAX = 300;

function choose(one) {
  state.chosen = one;
  state.cone = one && causalPast(one);
  $("selection").hidden = !one;
  if (one) describeSelection(one);
  draw();
}
function describeSelection(one) {
  const where = one => (one.lane !== undefined ? lanes[one.lane]
    : `${lanes[one.from]} → ${lanes[one.to]}${one.came_us === null ? ", never arrived" : ""}`)
    + (one.partition === null ? "" : `, partition ${one.partition}`);
  const arrived = one.came_us == null ? "" : `, arrived at ${seconds(one.came_us)}`;
  $("chosen").textContent = `${seconds(time(one))}, ${where(one)}${arrived}\n${one.text}`;
  const causes = [...moments, ...flights].filter(other => other !== one && isCause(other)
    && !state.hidden.has(other.kind) && time(other) <= (one.came_us ?? time(one))
    && (state.partition === null || other.partition === state.partition
      || ["fault", "process", "violation"].includes(other.kind)));
  causes.sort((a, b) => time(b) - time(a));
  $("past").replaceChildren(...causes.slice(0, CAUSES_MAX).map(other => {
    const row = element("div", "", `${seconds(time(other))} ${where(other)}: ${other.text}`);
    row.title = other.text;
    row.style.color = KINDS[other.kind][0];
    row.onclick = () => zoomTo({ at_us: time(other), event: other });
    return row;
  }));
}
// Shows the time around a row of the story, and selects its event.
function zoomTo({ at_us, lane, event }) {
  const span = Math.min(ZOOM_US, state.to - state.from);
  show(at_us - span / 2, at_us + span / 2);
  const own = moments.filter(m => m.at_us === at_us && m.lane === lane);
  choose(event ?? own.find(m => m.partition === state.partition) ?? own[0] ?? null);
}
function follow({ message, partition }) {
  Object.assign(state, { message, partition });
  $("message").value = message ?? "";
  $("partition").value = partition ?? "";
  tellStory();
  choose(null);
}
function explain(violation) {
  state.violation = violation ?? null;
  for (const line of $("found").children) {
    line.className = !violation || violation.text.startsWith(line.firstChild.textContent + ":")
      ? "current" : "";
  }
  follow(violation ? suspects(violation) : { message: null, partition: null });
  // Some runs begin with minutes without faults.
  const [first] = paths.get(state.message)?.steps ?? [], to = violation?.at_us || end;
  const from = Math.max(0, Math.min(faults[0]?.at_us ?? 0, first?.at_us ?? to, to) - LEAD_US);
  show(from, to + (to - from) * .02);
}

function fillHeader() {
  const names = heading.violations.map(([name]) => name);
  const event = name => violations.find(m => m.text.startsWith(name + ":"));
  document.title = `${names.join(", ") || "No violations"} – Sprawl simulation run`;
  const inOrder = heading.violations.toSorted(([a], [b]) => event(a)?.at_us - event(b)?.at_us);
  for (const [name, text] of inOrder) {
    const title = element("b", "", name);
    title.onclick = () => explain(event(name));
    $("found").append(element("div", "", title, " ", text));
  }
  if (!names.length) $("found").append(element("div", "", "No violations"));
  $("command").textContent = heading.command;
  $("copy").onclick = () => navigator.clipboard?.writeText(heading.command);
  $("facts").textContent = `at commit ${heading.commit}`;
  $("facts").title = `chain ${heading.chain}`;
  $("picture").title = "Wheel: zoom in to see every message. Drag: pan. Click: select an event.";
}

function fillControls() {
  const used = new Set([...moments, ...flights].map(one => one.kind));
  for (const [kind, [shade, name]] of Object.entries(KINDS).filter(([kind]) => used.has(kind))) {
    const box = Object.assign(element("input"), { type: "checkbox", checked: true });
    box.onchange = () => { state.hidden[box.checked ? "delete" : "add"](kind); draw(); };
    const swatch = element("i");
    swatch.style.background = shade;
    $("kinds").append(element("label", "", box, swatch, name), " ");
  }
  const number = select => select.value === "" ? null : Number(select.value);
  const partitions = [...topics].sort(([a], [b]) => a - b);
  $("partition").append(new Option("all", ""),
    ...partitions.map(([id, topic]) => new Option(`${id} (${topic})`, id)));
  $("partition").onchange = () => follow({ message: null, partition: number($("partition")) });
  for (const name of paths.keys()) $("messages").append(new Option(name));
  $("message").onchange = ({ target: { value } }) => {
    const partition = paths.get(value)?.places[0]?.[0] ?? state.partition;
    follow({ message: paths.has(value) ? value : null, partition });
  };
  $("lane").append(new Option("all", ""), ...lanes.map((name, lane) => new Option(name, lane)));
  $("lane").onchange = () => { state.lane = number($("lane")); draw(); };
  $("search").oninput = () => { state.word = $("search").value.toLowerCase(); draw(); };
  $("cone").onchange = draw;
  $("close").onclick = () => choose(null);
  $("all").onclick = () => show(0, end * 1.02);
  $("cause").onclick = () => explain(violations[0]);
  $("cause").hidden = !violations.length;
  const prefersDark = matchMedia("(prefers-color-scheme: dark)"), root = document.documentElement;
  prefersDark.onchange = draw;
  $("shade").onclick = () => {
    const isDark = root.className ? root.className === "dark" : prefersDark.matches;
    root.className = isDark ? "light" : "dark";
    draw();
  };
}

function listenToChart() {
  let drag = null;
  canvas.onpointerdown = event => { drag = { x: event.offsetX, at: timeAt(event.offsetX) }; };
  canvas.onpointermove = event => {
    if (!drag || !event.buttons) return;
    drag.hasMoved ||= Math.abs(drag.x - event.offsetX) > 3;
    const by = drag.at - timeAt(event.offsetX);
    if (drag.hasMoved) show(state.from + by, state.to + by);
  };
  canvas.onpointerup = event => {
    if (drag && !drag.hasMoved) choose(nearest(event.offsetX, event.offsetY));
    drag = null;
  };
  canvas.onwheel = event => {
    event.preventDefault();
    const at = timeAt(event.offsetX), factor = Math.exp(event.deltaY / 300);
    show(at - (at - state.from) * factor, at + (state.to - at) * factor);
  };
  onkeydown = event => {
    if (["INPUT", "SELECT"].includes(event.target.tagName)) return;
    const by = { ArrowLeft: -.2, ArrowRight: .2 }[event.key] * (state.to - state.from);
    if (by) show(state.from + by, state.to + by);
  };
  new ResizeObserver(draw).observe($("picture"));
}

fillHeader();
fillControls();
listenToChart();
// What a client saw of a message says more than the internal check that failed before it.
explain(violations.find(violation => suspects(violation).isNamed) ?? violations[0]);
