import { useId, useState } from "preact/hooks";
import type { TopicList } from "../api/broker";
import { usePoll } from "../lib/poll";

const SUGGESTIONS_MAX = 20;

interface Props {
  initial?: string;
  submit: string;
  onPick: (topic: string) => void;
}

/** A topic name field that suggests existing topics. */
export function TopicPicker({ initial = "", submit, onPick }: Props) {
  const id = useId();
  const [text, setText] = useState(initial);
  const topics = usePoll<TopicList>("topics", 60_000).data?.topics ?? [];
  const suggested = topics.filter(({ name }) => name.includes(text)).slice(0, SUGGESTIONS_MAX);
  return (
    <form
      class="row"
      onSubmit={(event) => {
        event.preventDefault();
        onPick(text.trim());
      }}
    >
      <input
        aria-label="Topic"
        placeholder="Topic name"
        list={id}
        autocomplete="off"
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
      />
      <datalist id={id}>
        {suggested.map(({ name }) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      <button type="submit">{submit}</button>
    </form>
  );
}
