// Each history entry remembers its scroll position. The browser cannot restore it, because a view grows as its data arrives.

const INPUTS = ["wheel", "pointerdown", "keydown"];

history.scrollRestoration = "manual";
addEventListener("scrollend", saveScroll);

export function saveScroll() {
  history.replaceState({ scrollY }, "");
}

/** Scrolls to the entry's position as the view grows, until the user takes over or the returned function is called. */
export function restoreScroll() {
  const position = history.state?.scrollY ?? 0;
  const observer = new ResizeObserver(() => scrollTo(0, position));
  const stop = () => {
    observer.disconnect();
    for (const input of INPUTS) {
      removeEventListener(input, stop);
    }
  };
  for (const input of INPUTS) {
    addEventListener(input, stop);
  }
  observer.observe(document.body);
  return stop;
}
