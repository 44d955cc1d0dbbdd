const PATHS = {
  overview: "M3 12h4l3-8 4 16 3-8h4",
  topology: "M9 3h6v6H9zM2 15h6v6H2zM16 15h6v6h-6zM12 9v3M5 15v-3h14v3",
  clients: "M5 5h14v10H5zM2 19h20",
  storage: "M3 4h18v7H3zM3 13h18v7H3zM7 7.5h.1M7 16.5h.1",
  backups: "M3 12a9 9 0 1 0 3-6.7L3 8M3 3v5h5M12 7v5l3 2",
  mirrors: "M9 9h12v12H9zM5 15H3V3h12v2",
  topics: "M12 3l9 5-9 5-9-5zM3 12.5l9 5 9-5M3 17l9 5 9-5",
  subscriptions: "M4 11a9 9 0 0 1 9 9M4 4a16 16 0 0 1 16 16M4 19h1v1H4z",
  "consumer-groups":
    "M5 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M2 21a7 7 0 0 1 14 0M16 4.5a4 4 0 0 1 0 7M18 15a7 7 0 0 1 4 6",
  messages: "M3 5h18v14H3zM3 7l9 6 9-6",
  "dead-letters": "M3 4h18v4H3zM5 8v12h14V8M10 12l4 4M14 12l-4 4",
  mqtt: "M7 7h10v10H7zM10 3v4M14 3v4M10 17v4M14 17v4M3 10h4M3 14h4M17 10h4M17 14h4",
  sql: "M3 4h18v16H3zM7 9l3 3-3 3M13 15h4",
  jobs: "M3 4h18l-7 8v6l-4 2v-8z",
  connectors: "M9 3v5M15 3v5M6 8h12v3a6 6 0 0 1-12 0zM12 17v4",
  schemas: "M9 4H7v6l-3 2 3 2v6h2M15 4h2v6l3 2-3 2v6h-2",
  warnings: "M4 17h16l-2-3V9A6 6 0 0 0 6 9v5zM10 21h4",
  forecasts: "M3 17l6-6 4 4 8-8M15 7h6v6",
  anomalies: "M12 3l10 18H2zM12 10v5M12 18v.1",
  advice: "M9 18h6M10 21h4M9 15c0-2-3-3-3-6a6 6 0 0 1 12 0c0 3-3 4-3 6z",
  thresholds: "M4 7h16M4 17h16M9 4v6M15 14v6",
  access: "M3 15a4 4 0 1 0 8 0 4 4 0 1 0-8 0M10 12l9-9M16 6l3 3",
  quotas: "M4 18a9 9 0 1 1 16 0M12 14l4-5",
  audit: "M6 3h9l4 4v14H6zM9 12h7M9 16h7",
  encryption: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
  account: "M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21a8 8 0 0 1 16 0",
  search: "M4 11a7 7 0 1 0 14 0 7 7 0 1 0-14 0M16 16l5 5",
  theme: "M20 14a8.5 8.5 0 1 1-10-10 7 7 0 0 0 10 10z",
  keyboard: "M2 6h20v12H2zM7 14h10M6 10h.1M10 10h.1M14 10h.1M18 10h.1",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
