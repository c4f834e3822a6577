// The per-run token moves from the URL's fragment to the tab's session storage, and from there into a request header.

const KEY = "token";

// A link opened in a new tab starts with empty storage, so it asks the other tabs of this origin.
const tabs = new BroadcastChannel(KEY);

export function getToken() {
  return sessionStorage.getItem(KEY) ?? "";
}

/** @param {string} text a token, or a URL that ends with one */
export function setToken(text) {
  // Anything else could not be sent as a header.
  sessionStorage.setItem(KEY, /\w*$/.exec(text.trim())?.[0] ?? "");
  dispatchEvent(new Event(KEY));
}

function takeFromUrl() {
  const found = /[#?&]token=(\w*)/.exec(location.hash);
  if (found) {
    location.replace(`#/${location.hash.replace(found[0], "").replace(/^#\/?/, "")}`);
    setToken(found[1]);
  }
}

tabs.onmessage = ({ data }) => {
  if (data === null && getToken()) {
    tabs.postMessage(getToken());
  } else if (data && !getToken()) {
    setToken(data);
  }
};
addEventListener("hashchange", takeFromUrl);
takeFromUrl();
if (!getToken()) {
  tabs.postMessage(null);
}
