import type { Cluster, ClusterNode } from "../../api/broker";
import { Card } from "../../components/Card";
import { byName, isUp, nodeState } from "../../lib/cluster";
import { byteRate, count, rate, words } from "../../lib/format";
import type { VisibleMetrics } from "../../lib/metrics";
import { href } from "../../lib/route";

/** Only the busiest links are drawn, and fewer are listed below the map. */
const LINKS_MAX = 60;
const LISTED_LINKS_MAX = 6;
const NODE = { width: 200, height: 84 };
const COLUMN = 310;
const ROW = 100;
const TOP = 40;
const ARC = 46;
const NAME_CHARS_MAX = 18;

interface Placed {
  node: ClusterNode;
  x: number;
  y: number;
}

function clip(name: string): string {
  return name.length > NAME_CHARS_MAX ? `…${name.slice(1 - NAME_CHARS_MAX)}` : name;
}

/** One link per pair of nodes, with the bytes per second of both directions. */
function linksOf(placed: Placed[], metrics: VisibleMetrics | undefined) {
  const peers = new Map(
    metrics?.nodes?.map(({ node, peers }) => [
      node,
      new Map(peers.map((peer) => [peer.node, peer])),
    ]),
  );
  const links = placed.flatMap((from, index) =>
    placed.slice(index + 1).map((to) => {
      const out = peers.get(from.node.node_id)?.get(to.node.node_id);
      const back = peers.get(to.node.node_id)?.get(from.node.node_id);
      const bytes = out && back ? (out.sent_byte_rate ?? 0) + (back.sent_byte_rate ?? 0) : 0;
      return { from, to, bytes, isCongested: Boolean(out?.congested || back?.congested) };
    }),
  );
  return links
    .filter(({ bytes }) => bytes > 0)
    .sort((a, b) => b.bytes - a.bytes)
    .slice(0, LINKS_MAX);
}

/** Returns a link's path. Links go around the nodes between their ends. */
function curve(from: Placed, to: Placed, floor: number): string {
  const [y1, y2] = [from.y + NODE.height / 2, to.y + NODE.height / 2];
  const right = from.x + NODE.width;
  if (from.x === to.x) {
    const bulge = y2 - y1 > ROW ? 2 * ARC : ARC;
    return `M${right} ${y1}Q${right + bulge} ${(y1 + y2) / 2} ${right} ${y2}`;
  }
  const x = (right + to.x) / 2;
  if (to.x - from.x === COLUMN) return `M${right} ${y1}C${x} ${y1} ${x} ${y2} ${to.x} ${y2}`;
  const [x1, x2] = [from.x + NODE.width / 2, to.x + NODE.width / 2];
  return `M${x1} ${y1}C${x1} ${floor} ${x1} ${floor} ${x} ${floor}C${x2} ${floor} ${x2} ${floor} ${x2} ${y2}`;
}

/** Draws a column of nodes for each zone, and links whose width shows their traffic. */
export function ClusterMap({
  status,
  metrics,
}: {
  status: Cluster;
  metrics: VisibleMetrics | undefined;
}) {
  if (status.nodes.length === 0) return null;
  const nodes = status.nodes.toSorted((a, b) => byName(a.node_id, b.node_id));
  const zones = [...new Set(nodes.map(({ zone }) => zone))].sort(byName);
  const columns = zones.map((zone) => nodes.filter((node) => node.zone === zone));
  const placed = columns.flatMap((column, x) =>
    column.map((node, y) => ({ node, x: 16 + x * COLUMN, y: TOP + y * ROW })),
  );
  const bottom = TOP + Math.max(...columns.map(({ length }) => length)) * ROW;
  const [width, height] = [
    (zones.length - 1) * COLUMN + NODE.width + 80,
    bottom + (zones.length > 2 ? ARC : 4),
  ];
  const links = linksOf(placed, metrics).map((link) => ({
    ...link,
    d: curve(link.from, link.to, bottom + ARC / 2),
  }));
  const busiest = links[0]?.bytes ?? 1;
  const rates = new Map(metrics?.nodes?.map((node) => [node.node, node]));
  return (
    <Card
      title="Zones and traffic"
      actions={
        <small class="muted">
          {zones.length > 1 &&
            `${byteRate(metrics?.cluster?.cross_zone_byte_rate)} between zones. `}
          Line width shows bytes per second; a dashed line is congested.
        </small>
      }
    >
      <div class="map scroll">
        <svg width={width} height={height} role="group" aria-label="Map of the cluster">
          {zones.map((zone, index) => (
            <g key={zone} transform={`translate(${1 + index * COLUMN} 1)`}>
              <rect class="zone" width={NODE.width + 30} height={bottom} rx={12} />
              <text class="zone-name" x={16} y={24}>
                {zone || "No zone"}
              </text>
            </g>
          ))}
          {links.map(({ d, bytes, isCongested }) => (
            <path
              key={d}
              d={d}
              class={isCongested ? "link congested" : "link"}
              stroke-width={1 + (4 * bytes) / busiest}
            >
              <title>{byteRate(bytes)}</title>
            </path>
          ))}
          {placed.map(({ node, x, y }) => (
            <a key={node.disk_id} href={href("topology", node.node_id)}>
              <g class={`node ${nodeState(node).tone}`} transform={`translate(${x} ${y})`}>
                <title>{node.node_id}</title>
                <rect width={NODE.width} height={NODE.height} rx={8} />
                <circle cx={18} cy={23} r={4} />
                <text class="name" x={30} y={28}>
                  {clip(node.node_id)}
                </text>
                <text class={node.node_id === status.leader ? "role" : undefined} x={14} y={70}>
                  {node.node_id === status.leader ? "Controller" : words(node.role)}
                </text>
                <text x={14} y={51}>
                  {isUp(node)
                    ? `Leads ${count(node.leads)} of ${count(node.partitions)} · ${rate(rates.get(node.node_id)?.message_rate)}`
                    : nodeState(node).label}
                </text>
              </g>
            </a>
          ))}
        </svg>
      </div>
      <ul class="legend link-rates" aria-label="Busiest links">
        {links.slice(0, LISTED_LINKS_MAX).map(({ d, from, to, bytes }) => (
          <li key={d}>
            {clip(from.node.node_id)} ↔ {clip(to.node.node_id)} <strong>{byteRate(bytes)}</strong>
          </li>
        ))}
      </ul>
    </Card>
  );
}
