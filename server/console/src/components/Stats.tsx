import type { ComponentChildren } from "preact";

type Stat = [label: string, value: ComponentChildren, note?: ComponentChildren];

/** A row of headline figures. */
export function Stats({ items }: { items: Stat[] }) {
  return (
    <dl class="stats">
      {items.map(([label, value, note]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd class="figure">{value}</dd>
          {note && <dd class="muted">{note}</dd>}
        </div>
      ))}
    </dl>
  );
}
