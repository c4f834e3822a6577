const KEY = "theme";
const THEMES = ["system", "light", "dark"];

export function currentTheme() {
  return THEMES.find((theme) => theme === localStorage.getItem(KEY)) ?? "system";
}

export function nextTheme() {
  localStorage.setItem(KEY, THEMES[(THEMES.indexOf(currentTheme()) + 1) % THEMES.length]);
  apply();
}

function apply() {
  document.documentElement.dataset.theme = currentTheme();
  dispatchEvent(new Event(KEY));
}

apply();
