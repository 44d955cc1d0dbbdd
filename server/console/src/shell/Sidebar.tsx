import { Fragment } from "preact";
import { Badge } from "../components/Badge";
import { Icon } from "../components/Icon";
import { cluster, clusterState, nodeHealth } from "../lib/cluster";
import { href } from "../lib/route";
import { identity } from "../lib/session";
import { theme, toggleTheme } from "../lib/theme";
import { openAccount } from "./Account";
import { openSearch } from "./Search";
import { listedSections } from "./sections";
import { openShortcuts } from "./shortcuts";

export function Sidebar({ current }: { current: string }) {
  const { data, error } = cluster.use();
  const health = nodeHealth.use();
  const who = identity.use();
  const sections = listedSections();
  const state =
    error && error.status !== 403
      ? ({ label: "Unknown", tone: "warn" } as const)
      : data && clusterState(data, health);
  const themeLabel = `Switch to the ${theme.use() === "dark" ? "light" : "dark"} theme`;
  return (
    <aside class="sidebar">
      <div class="sidebar-head">
        <a class="brand" href="#/">
          <img src="console/icon.svg" alt="" width={26} height={26} />
          Sprawl
        </a>
        <button class="search" aria-label="Search, Ctrl K" title="Search" onClick={openSearch}>
          <Icon name="search" />
          <kbd>Ctrl K</kbd>
        </button>
      </div>
      <nav aria-label="Pages">
        {sections.map(({ id, label, group }, index) => (
          <Fragment key={id}>
            {sections[index - 1]?.group !== group && <span class="group">{group}</span>}
            <a href={href(id)} aria-current={id === current ? "page" : undefined}>
              <Icon name={id} />
              {label}
            </a>
          </Fragment>
        ))}
      </nav>
      {who?.authentication && (
        <button class="account" title="Account" onClick={() => openAccount(who)}>
          <Icon name="account" />
          <span class="clip">{who.principal}</span>
        </button>
      )}
      <div class="sidebar-foot">
        <div class="status">
          {state && (
            <a href={href("overview")} title={health?.incidents[0]?.cause}>
              <Badge tone={state.tone}>{state.label}</Badge>
            </a>
          )}
          {data && <small class="muted">via {data.node_id}</small>}
        </div>
        <button
          class="quiet"
          aria-label="Keyboard shortcuts"
          title="Keyboard shortcuts"
          onClick={openShortcuts}
        >
          <Icon name="keyboard" />
        </button>
        <button class="quiet" aria-label={themeLabel} title={themeLabel} onClick={toggleTheme}>
          <Icon name="theme" />
        </button>
      </div>
    </aside>
  );
}
