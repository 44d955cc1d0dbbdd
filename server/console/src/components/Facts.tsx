import { type ComponentChildren, Fragment } from "preact";

export type Fact = [name: string, value: ComponentChildren];

/** A list of names and values. Entries without a value are left out. Names may repeat. */
export function Facts({ items }: { items: Fact[] }) {
  return (
    <dl class="facts">
      {items
        .filter(([, value]) => value != null)
        .map(([name, value], index) => (
          <Fragment key={index}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </Fragment>
        ))}
    </dl>
  );
}
