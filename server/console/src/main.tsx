import { render } from "preact";
import { Gate } from "./shell/Gate";

const root = document.getElementById("app");
if (root) render(<Gate />, root);
