import { useEffect, useState } from "preact/hooks";
import type { Message } from "../api/broker";
import { changes } from "./changes";
import type { Selection } from "./MessageTable";

export type Chosen = Pick<Message, "partition" | "offset">;

const keyOf = ({ partition, offset }: Chosen) => `${partition}/${offset}`;

/** The chosen messages of a topic. A change of its messages clears them, as offsets may move. */
export function useSelection(topic: string): Selection & { chosen: Chosen[] } {
  const [chosen, setChosen] = useState(new Map<string, Chosen>());
  useEffect(() => setChosen(new Map()), [topic, changes.use()]);
  return {
    chosen: [...chosen.values()],
    has: (message) => chosen.has(keyOf(message)),
    set: (messages, isChosen) => {
      const next = new Map(chosen);
      for (const { partition, offset } of messages) {
        const one = { partition, offset };
        if (isChosen) next.set(keyOf(one), one);
        else next.delete(keyOf(one));
      }
      setChosen(next);
    },
  };
}
