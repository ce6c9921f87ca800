// Keeps the keyboard focus on something visible when the focused element is removed.

const CONTAINERS = "dialog, [role=region], .open, article, section, main";

/** Return the focused element and the containers around it, innermost first, for `restoreFocus`. */
export function focusTrail(element = document.activeElement) {
  const outer = element.parentElement?.closest(CONTAINERS);
  return element === document.body ? [] : [element, ...(outer ? focusTrail(outer) : [])];
}

/** Focus the first element of `trail` that is still shown. With `scroll`, bring it into view for a keyboard user. */
export function restoreFocus(trail, { scroll = true } = {}) {
  const target = trail.find((element) => element.checkVisibility()) ?? document.querySelector("main");
  if (target.tabIndex < 0 && !target.hasAttribute("tabindex")) {
    target.tabIndex = -1;
    target.addEventListener("blur", () => target.removeAttribute("tabindex"), { once: true });
  }
  target.focus({ preventScroll: true });
  if (scroll && target.matches(":focus-visible")) target.scrollIntoView({ block: "nearest" });
}

export function watchFocus() {
  let trail = [];
  addEventListener("focusin", () => (trail = focusTrail()));
  addEventListener("pointerdown", ({ target }) => trail[0]?.contains(target) || (trail = []));
  new MutationObserver(() => {
    if (trail[0]?.isConnected === false && document.activeElement === document.body) restoreFocus(trail, { scroll: false });
  }).observe(document.body, { childList: true, subtree: true });
}
