// Takes JSON text apart without parsing its values, which would round large numbers and reorder
// the fields whose names are numbers.

/** Returns the text of each item of a valid JSON array, or each name and value of an object. */
export function items(json: string): string[] {
  const found: string[] = [];
  let depth = 0;
  let start = 0;
  let isQuoted = false;
  for (let at = 0; at < json.length; at++) {
    const char = json.charAt(at);
    if (isQuoted) {
      if (char === "\\") at++;
      else isQuoted = char !== '"';
    } else if (char === '"') {
      isQuoted = true;
    } else if (char === "{" || char === "[") {
      if (depth++ === 0) start = at + 1;
    } else if (char === "}" || char === "]" ? --depth === 0 : depth === 1 && ",:".includes(char)) {
      const text = json.slice(start, at).trim();
      if (text) found.push(text);
      start = at + 1;
    }
  }
  return found;
}

/** Returns the fields of a valid JSON object in their order, with each value as JSON text. */
export function fields(json: string): Map<string, string> {
  const parts = items(json);
  const found = new Map<string, string>();
  for (let at = 0; at < parts.length; at += 2)
    found.set(JSON.parse(parts[at] ?? "") as string, parts[at + 1] ?? "");
  return found;
}
