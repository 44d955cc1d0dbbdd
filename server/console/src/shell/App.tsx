import { useEffect, useErrorBoundary, useRef } from "preact/hooks";
import type { Cluster, Health } from "../api/broker";
import { closeDialog, DialogHost } from "../components/Dialog";
import { Page } from "../components/Page";
import { Empty, Notice } from "../components/States";
import { ToastHost } from "../components/Toast";
import { cluster, nodeHealth } from "../lib/cluster";
import { usePoll } from "../lib/poll";
import { route } from "../lib/route";
import { hasAccess, identity } from "../lib/session";
import { SECTIONS } from "./sections";
import { useShortcuts } from "./shortcuts";
import { Sidebar } from "./Sidebar";

/** Polls the cluster's status and the node's health for all pages, and reports a lost connection. */
function Connection() {
  const { data, error } = usePoll<Cluster>("cluster/status", 2000);
  useEffect(() => cluster.set({ data, error }), [data, error]);
  const health = usePoll<Health>("health", 5000).data;
  useEffect(() => nodeHealth.set(health), [health]);
  // The sign-in page must not show the incidents of the previous session.
  useEffect(() => () => nodeHealth.set(undefined), []);
  if (error?.status !== 0) return null;
  const others = data?.nodes.filter((node) => node.node_id !== data.node_id).slice(0, 5) ?? [];
  return (
    <Notice tone="bad" about="connection">
      <strong>Connection lost.</strong> Showing the last known state, and retrying.
      {others.length > 0 &&
        ` Other nodes serve the console too: ${others.map((node) => node.http_address).join(", ")}.`}
    </Notice>
  );
}

function Content({ section, name }: { section: string; name: string }) {
  const [error] = useErrorBoundary((thrown) => console.error(thrown)) as [unknown, unknown];
  const found = SECTIONS.find(({ id }) => id === section);
  if (error) {
    return (
      <Page title="Something went wrong">
        <Empty title="This page could not be shown">
          If the node was upgraded, reload the console.
        </Empty>
      </Page>
    );
  }
  if (!found) {
    return (
      <Page title="Page not found">
        <Empty title="The console has no such page">
          <a href="#/">Go to the overview</a>
        </Empty>
      </Page>
    );
  }
  return <>{found.page(name)}</>;
}

export function App() {
  const { section: given, name } = route.use();
  const who = identity.use();
  const section = given || (hasAccess("monitor", who) ? "overview" : "topics");
  const main = useRef<HTMLElement>(null);
  useShortcuts();
  useEffect(() => {
    const onNavigate = () => {
      closeDialog();
      main.current?.focus({ preventScroll: true });
      scrollTo(0, 0);
    };
    addEventListener("hashchange", onNavigate);
    return () => removeEventListener("hashchange", onNavigate);
  }, []);
  return (
    <div class="shell">
      <button class="skip" onClick={() => main.current?.focus()}>
        Skip to content
      </button>
      <Sidebar current={section} />
      <main ref={main} tabIndex={-1}>
        <Connection />
        <Content key={`${section}/${name}`} section={section} name={name} />
      </main>
      <DialogHost />
      <ToastHost />
    </div>
  );
}
