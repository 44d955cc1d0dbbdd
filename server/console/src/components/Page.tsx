import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { Findings } from "./Findings";

interface Props {
  title: string;
  about?: ComponentChildren;
  parent?: { label: string; href: string };
  actions?: ComponentChildren;
  /** Every page shows outages and critical incidents. This adds the other warnings. */
  showsAllIncidents?: boolean;
  children: ComponentChildren;
}

export function Page({
  title,
  about,
  parent,
  actions,
  showsAllIncidents = false,
  children,
}: Props) {
  useEffect(() => {
    document.title = `${title} · Sprawl`;
  }, [title]);
  return (
    <>
      <header class="page-head">
        <div>
          {parent && (
            <a class="crumb" href={parent.href}>
              ‹ {parent.label}
            </a>
          )}
          <h1>{title}</h1>
          {about && <p class="muted">{about}</p>}
        </div>
        <div class="row">{actions}</div>
      </header>
      <Findings showsAll={showsAllIncidents} />
      {children}
    </>
  );
}
