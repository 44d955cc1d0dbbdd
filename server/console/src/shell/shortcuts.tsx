import { useEffect } from "preact/hooks";
import { closeDialog, openDialog } from "../components/Dialog";
import { Facts } from "../components/Facts";
import { href, navigate } from "../lib/route";
import { openSearch } from "./Search";
import { listedSections } from "./sections";

/** The time allowed between `g` and the key of a section. */
const SEQUENCE_MS = 1500;

export function openShortcuts(): void {
  const keys: [string, string][] = [
    ["Search", "Ctrl K"],
    ["Filter the list", "/"],
    ["Close a dialog", "Esc"],
    ...listedSections().map(({ label, key }): [string, string] => [label, `g ${key}`]),
  ];
  openDialog(
    "Keyboard shortcuts",
    <div class="stack">
      <Facts items={keys.map(([label, key]) => [label, <kbd>{key}</kbd>])} />
      <div class="row end">
        <button onClick={closeDialog}>Close</button>
      </div>
      <a href="console/licenses.txt">Third-party licenses</a>
    </div>,
  );
}

export function useShortcuts(): void {
  useEffect(() => {
    let sequenceEnd = 0;
    const onKeyDown = (event: KeyboardEvent) => {
      const { key, target, timeStamp } = event;
      if (document.querySelector("dialog[open]")) return;
      const isCommand = event.ctrlKey || event.metaKey;
      const isTyping = target instanceof Element && target.matches("input, textarea, select");
      const section = timeStamp < sequenceEnd && listedSections().find((one) => one.key === key);
      sequenceEnd = 0;
      if (isCommand && key === "k") openSearch();
      else if (isCommand || event.altKey || isTyping) return;
      else if (section) navigate(href(section.id));
      else if (key === "g") sequenceEnd = timeStamp + SEQUENCE_MS;
      else if (key === "?") openShortcuts();
      else if (key === "/") document.querySelector<HTMLElement>("[data-filter]")?.focus();
      else return;
      event.preventDefault();
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
}
