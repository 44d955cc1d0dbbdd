// Asks before the editor runs a statement that deletes the state of a job.

import { openDialog } from "../components/Dialog";
import { Form } from "../components/Form";

/** A text literal or a quoted name, which may contain the start of a comment; or a comment. */
const QUOTED_OR_COMMENT = /('[^']*'|"[^"]*"|`[^`]*`)|--[^\n]*|\/\*[\s\S]*?\*\//g;
const DROP = /^[\s;]*DROP\b\s*(?:(?:STREAM|TABLE|JOB)\b\s*(?:IF\s+EXISTS\b\s*)?["`]?([\w.-]*))?/i;
const REPLACE = /^[\s;]*CREATE\s+OR\s+REPLACE\s+(?:STREAM|TABLE)\b\s*["`]?([\w.-]*)/i;
const ACCEPTS_LOSS = /\baccept_data_loss"?\s*=\s*'?true\b/i;

function findLoss(sql: string): { verb: string; name: string; effect: string } | undefined {
  const code = sql.replace(QUOTED_OR_COMMENT, (_, quoted?: string) => quoted ?? " ");
  const dropped = DROP.exec(code);
  if (dropped) {
    const effect = "Permanently deletes the job and its state. Its output and errors topics stay.";
    return { verb: "Drop", name: dropped[1] || "job", effect };
  }
  const replaced = REPLACE.exec(code);
  if (replaced && ACCEPTS_LOSS.test(code)) {
    const effect =
      "If the job has to be rebuilt, it loses the results of input that was already deleted.";
    return { verb: "Replace", name: replaced[1] || "job", effect };
  }
  return undefined;
}

/** Calls `run` at once, or after a confirmation if the statement can delete data. */
export function confirmStatement(sql: string, run: () => void): void {
  const loss = findLoss(sql);
  if (!loss) {
    run();
    return;
  }
  const { verb, name, effect } = loss;
  const action = () => {
    run();
    return Promise.resolve("Sent the statement.");
  };
  openDialog(
    `${verb} ${name}`,
    <Form submit={verb} action={action} confirm={name} isDangerous>
      <p>{effect}</p>
    </Form>,
  );
}
