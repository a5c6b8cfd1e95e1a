// A CodeMirror editor for TOML that marks errors in the text. It loads in the background.
//
// The editor is in a shadow root, where CodeMirror uses constructed style sheets. Elsewhere it adds
// a <style> element, which the Content-Security-Policy does not allow.

import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { HighlightStyle, StreamLanguage, syntaxHighlighting } from "@codemirror/language";
import { toml } from "@codemirror/legacy-modes/mode/toml";
import { lintGutter, setDiagnostics } from "@codemirror/lint";
import { EditorView, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { useEffect, useEffectEvent, useRef } from "react";
import type { ConfigError } from "../../logic/config_errors.ts";

const HIGHLIGHTING = HighlightStyle.define([
  { tag: tags.comment, color: "var(--muted)" },
  { tag: tags.string, color: "var(--teal)" },
  { tag: tags.number, color: "var(--orange)" },
  { tag: tags.atom, color: "var(--accent)", fontWeight: "600" },
]);
const THEME = EditorView.theme({
  "&": { border: "1px solid var(--line)", borderRadius: "6px", fontSize: "13px", maxHeight: "60vh" },
  "&.cm-focused": { outline: "2px solid var(--accent)" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.55" },
  ".cm-content": { minHeight: "280px", caretColor: "var(--ink)" },
  ".cm-gutters": { background: "var(--page)", color: "var(--muted)", border: "0", borderRadius: "6px 0 0 6px" },
  ".cm-tooltip": { background: "var(--card)", border: "1px solid var(--line)", maxWidth: "80vw" },
});

interface Props {
  text: string;
  errors: ConfigError[];
  onChange: (text: string) => void;
}

export default function TomlEditor({ text, errors, onChange }: Props) {
  const host = useRef<HTMLDivElement>(null);
  const editor = useRef<EditorView | null>(null);
  const notify = useEffectEvent(onChange);
  useEffect(() => {
    const root = host.current!.attachShadow({ mode: "open" });
    const view = new EditorView({
      root, parent: root,
      extensions: [
        lineNumbers(), lintGutter(), history(), keymap.of([...defaultKeymap, ...historyKeymap]), EditorView.lineWrapping,
        StreamLanguage.define(toml), syntaxHighlighting(HIGHLIGHTING), THEME,
        EditorView.contentAttributes.of({ "aria-label": "Cluster configuration", tabindex: "0" }),
        EditorView.updateListener.of(({ docChanged, state }) => docChanged && notify(state.doc.toString())),
      ],
      doc: text,
    });
    editor.current = view;
    return () => view.destroy();
  }, []);
  useEffect(() => {
    const view = editor.current!;
    const { doc } = view.state;
    if (text !== doc.toString()) view.dispatch({ changes: { from: 0, to: doc.length, insert: text } });
  }, [text]);
  useEffect(() => {
    const view = editor.current!;
    const { doc } = view.state;
    const marks = errors.filter(({ line }) => line > 0).map(({ line, text: message }) => {
      const { from, to } = doc.line(Math.min(line, doc.lines));
      return { from, to, message, severity: "error" as const };
    });
    view.dispatch(setDiagnostics(view.state, marks));
  }, [errors]);
  return <div ref={host} className="editor" />;
}
