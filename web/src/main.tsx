import { createRoot } from "react-dom/client";
import { App } from "./app.tsx";
import { keepConnected } from "./logic/node_state_stream.ts";
import { openSession } from "./logic/session.ts";
import "uplot/dist/uPlot.min.css";
import "./brand/palette.css";
import "./style.css";

void openSession().then(() => keepConnected());
createRoot(document.getElementById("root")!).render(<App />);
