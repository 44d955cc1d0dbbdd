// Hash routes, such as #/topics/orders?tab=settings. View state is in the query, so links keep it.

import { type Params, path, query } from "../api/client";
import { Store } from "./store";

interface Route {
  section: string;
  name: string;
  params: Record<string, string | undefined>;
}

function parse(): Route {
  const [, section = "", name = "", search = ""] =
    /^#\/([^/?]*)\/?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  const params = Object.fromEntries(new URLSearchParams(search));
  try {
    return { section, name: decodeURIComponent(name), params };
  } catch {
    return { section, name, params };
  }
}

export const route = new Store(parse());
addEventListener("hashchange", () => route.set(parse()));

export function href(section: string, name = "", params: Params = {}): string {
  return (name ? path`#/${section}/${name}` : `#/${section}`) + query(params);
}

export function navigate(target: string): void {
  location.hash = target;
}

/** Changes query parameters of the current route, without a new history entry. */
export function setParams(changes: Params): void {
  const { section, name, params } = route.get();
  history.replaceState(null, "", href(section, name, { ...params, ...changes }));
  route.set(parse());
}
