import { Store } from "./store";

type Theme = "light" | "dark";

const KEY = "sprawl-theme";
const system = matchMedia("(prefers-color-scheme: dark)");

/** The user's choice, or else the system's. A browser may deny access to its storage. */
function preferred(): Theme {
  try {
    const saved = localStorage.getItem(KEY);
    if (saved === "light" || saved === "dark") return saved;
  } catch {
    // Follow the system.
  }
  return system.matches ? "dark" : "light";
}

export const theme = new Store(preferred());

function apply(next: Theme): void {
  document.documentElement.dataset.theme = next;
  theme.set(next);
}

apply(theme.get());
system.addEventListener("change", () => apply(preferred()));

export function toggleTheme(): void {
  apply(theme.get() === "dark" ? "light" : "dark");
  try {
    localStorage.setItem(KEY, theme.get());
  } catch {
    // The choice lasts until the page is reloaded.
  }
}
