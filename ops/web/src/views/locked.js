import { html } from "htm/preact";
import { useEffect, useRef } from "preact/hooks";
import { Empty } from "../components/basics.js";
import { setToken } from "../token.js";

/** @param {{ rejected: boolean }} props */
export function Locked({ rejected }) {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  useEffect(() => input.current?.focus(), []);
  /** @param {SubmitEvent & { currentTarget: HTMLFormElement }} event */
  const submit = (event) => {
    event.preventDefault();
    setToken(`${new FormData(event.currentTarget).get("token")}`);
  };
  return html`<main class="locked">
    <h1 class="brand"><img src="logo.svg" alt="" width="26" height="26" />Causeway</h1>
    <div class="card">
      <${Empty} icon="lock" title=${rejected ? "This token is not valid" : "This console needs its token"}>
        Open the URL that <code>causeway ui</code> printed, or paste it here. Each run has a new token.
      <//>
      <form class="fields" onSubmit=${submit}>
        <label>URL or token<input ref=${input} name="token" required autocomplete="off" spellcheck=${false} /></label>
        <button class="primary" type="submit">Open</button>
      </form>
    </div>
  </main>`;
}
