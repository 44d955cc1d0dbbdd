import { render } from "preact";
import { finishSignOn } from "./api/signOn";
import { Gate } from "./shell/Gate";
import { signOnFailure } from "./shell/SignOn";

void finishSignOn().then((failure) => {
  signOnFailure.set(failure && `Single sign-on failed: ${failure}`);
  const root = document.getElementById("app");
  if (root) render(<Gate />, root);
});
