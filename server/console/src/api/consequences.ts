// What a deletion would destroy or stop, as the node reports it.

import { sentence } from "../lib/format";
import { get, toError } from "./client";

interface Report {
  consequences: { detail: string }[];
  incomplete: string[];
}

/** Returns a sentence for each consequence, and for each reason why there may be more. */
export async function describeConsequences(url: string): Promise<string[]> {
  try {
    const { consequences, incomplete } = await get<Report>(url);
    return [
      ...consequences.map(({ detail }) => sentence(detail)),
      ...incomplete.map((reason) => sentence(`there may be more consequences: ${reason}`)),
    ];
  } catch (thrown) {
    const { status, message } = toError(thrown);
    // The change has the same invalid value.
    if (status === 400 || status === 422) throw thrown;
    // What cannot be examined must still be deletable.
    return [`The consequences are unknown: ${message}`];
  }
}
