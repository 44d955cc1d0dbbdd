import { count } from "../lib/format";
import { href } from "../lib/route";

/** The API's placeholder for a name that the user may not see. */
const HIDDEN = "[hidden]";

/** Links to the first `max` of some topics, nodes or subscriptions. */
export function Links({
  section,
  names,
  max = 3,
}: {
  section: string;
  names: string[];
  max?: number;
}) {
  return (
    <span class="links">
      {names.slice(0, max).map((name) =>
        name === HIDDEN ? (
          <span key={name} class="muted">
            Hidden
          </span>
        ) : (
          <a key={name} href={href(section, name)}>
            {name}
          </a>
        ),
      )}
      {names.length > max && <span class="muted">and {count(names.length - max)} more</span>}
      {names.length === 0 && <span class="muted">None</span>}
    </span>
  );
}
