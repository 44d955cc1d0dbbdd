import { useId, useState } from "preact/hooks";

/** A text area grows with its lines up to this height. */
const GROWN_ROWS_MAX = 12;

interface Props {
  name: string;
  label: string;
  initial?: string;
  hint?: string;
  placeholder?: string;
  isRequired?: boolean;
  /** Makes the field a list of choices. */
  options?: [value: string, label: string][];
  /** Makes the field a text area. */
  rows?: number;
  /** Makes the field a local date and time. */
  isTime?: boolean;
  /** Hides the text. The value tells a password manager what the field holds. */
  secret?: "current-password" | "new-password" | "off";
  autocomplete?: string;
  onChange?: (value: string) => void;
}

export function Field({
  name,
  label,
  initial = "",
  hint,
  placeholder,
  isRequired,
  options,
  rows,
  isTime,
  secret,
  autocomplete = "off",
  onChange,
}: Props) {
  const id = useId();
  const [value, setValue] = useState(initial);
  const shared = {
    id,
    name,
    value,
    required: isRequired,
    "aria-describedby": hint && `${id}-hint`,
    onInput: (event: { currentTarget: { value: string } }) => {
      setValue(event.currentTarget.value);
      onChange?.(event.currentTarget.value);
    },
  };
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {options ? (
        <select {...shared}>
          {options.map(([option, text]) => (
            <option key={option} value={option}>
              {text}
            </option>
          ))}
        </select>
      ) : rows ? (
        <textarea
          {...shared}
          rows={Math.max(rows, value.split("\n", GROWN_ROWS_MAX).length)}
          placeholder={placeholder}
          spellcheck={false}
        />
      ) : isTime ? (
        <input {...shared} type="datetime-local" step={1} />
      ) : secret ? (
        <input {...shared} type="password" autocomplete={secret} />
      ) : (
        <input
          {...shared}
          placeholder={placeholder}
          autocomplete={autocomplete}
          spellcheck={false}
        />
      )}
      {hint && (
        <small id={`${id}-hint`} class="muted">
          {hint}
        </small>
      )}
    </div>
  );
}
