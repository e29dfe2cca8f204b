// What all pages share: local times, copy buttons and parts that refresh themselves.
// The other scripts use the functions of the `kavka` object.
"use strict";

const kavka = (() => {
  const utc = localStorage.getItem("zone") === "utc";
  const { lang } = document.documentElement;
  const locale = navigator.languages.find((each) => each.startsWith(lang)) ?? lang;
  const enhancers = [];

  /** Return the URL of a path such as "/topics", which differs if a proxy adds a prefix. */
  const url = (path) => (document.documentElement.dataset.prefix ?? "") + path;

  /** Return a date formatter for the user's language and time zone. */
  const timeFormat = (options) =>
    new Intl.DateTimeFormat(locale, { ...options, timeZone: utc ? "UTC" : undefined });

  const fullTime = timeFormat({ dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });
  const zone = fullTime.resolvedOptions().timeZone.replaceAll("_", " ");
  const formatTime = (date) => fullTime.format(new Date(date)) + (utc ? " UTC" : "");

  /** Call `enhancer` with the page now, and later with each element that gets new content. */
  function onContent(enhancer) {
    enhancers.push(enhancer);
    enhancer(document.body);
  }

  /** Replace the content of `element` with `nodes`, and enhance them. */
  function setContent(element, nodes) {
    element.replaceChildren(...nodes);
    for (const enhancer of enhancers) enhancer(element);
  }

  /** Call `handler(element, event)` for events on present and future matches of `selector`. */
  function on(type, selector, handler) {
    document.addEventListener(type, (event) => {
      const element = event.target.closest?.(selector);
      if (element) handler(element, event);
    });
  }

  const parse = (html) => new DOMParser().parseFromString(html, "text/html");

  let isLoggedOut = false;

  /** Fetch and parse a page. Return null after an error or a redirect, such as to the login. */
  async function fetchPage(address) {
    try {
      const response = await fetch(address, {
        headers: { accept: "text/html" },
        signal: AbortSignal.timeout(30_000),
      });
      isLoggedOut = response.redirected && new URL(response.url).pathname === kavka.url("/login");
      return response.ok && !response.redirected ? parse(await response.text()) : null;
    } catch {
      return null;
    }
  }

  let loadedAt = Date.now();

  /** Reload the elements that `parts()` returns, or warn that the page is out of date. */
  async function reload(parts) {
    const address = location.href;
    const fresh = await fetchPage(address);
    if (address !== location.href) return;
    // A page that expects the console to stop has its own note.
    const stale = document.getElementById("waiting") ?? document.getElementById("stale");
    stale.hidden = fresh !== null || isLoggedOut;
    document.getElementById("logged-out").hidden = !isLoggedOut;
    if (!fresh) {
      stale.querySelector("time").textContent = formatTime(loadedAt);
      return;
    }
    loadedAt = Date.now();
    for (const part of [...parts(), document.getElementById("missing")]) {
      const replacement = fresh.getElementById(part.id);
      if (replacement) replaceKeepingState(part, replacement);
    }
    document.dispatchEvent(new Event("kavka:reloaded"));
  }

  /** Replace the content of `part`, and keep its focus, scroll positions and open details. */
  function replaceKeepingState(part, replacement) {
    const all = (selector) => [...part.querySelectorAll(selector)];
    const focusable = "a, button, summary, [tabindex]";
    const focused = all(focusable).find((each) => each === document.activeElement);
    const twins = () => all(focusable).filter((each) => each.outerHTML === focused?.outerHTML);
    const position = twins().indexOf(focused);
    const open = all("details").map((each) => each.open);
    const scrolled = all(".wide").map((each) => each.scrollLeft);
    setContent(part, replacement.childNodes);
    all("details").forEach((each, index) => { each.open = open[index] ?? each.open; });
    all(".wide").forEach((each, index) => { each.scrollLeft = scrolled[index] ?? 0; });
    twins()[position]?.focus({ preventScroll: true });
  }

  return { utc, zone, url, timeFormat, formatTime, on, onContent, setContent, parse, fetchPage, reload };
})();

// Times are in the browser's time zone, or in UTC if the user prefers it. Confirmations name it.
kavka.onContent((root) => {
  for (const time of root.querySelectorAll("time[datetime]")) {
    time.title = time.dateTime;
    time.textContent = kavka.formatTime(time.dateTime);
    if (!kavka.utc && time.closest(".prompt, .zoned")) time.append(` (${kavka.zone})`);
  }
});

// Form inputs use local time too, and are converted to UTC on submission.
kavka.onContent((root) => {
  if (kavka.utc) return;
  const toInputValue = (date) => date.toISOString().slice(0, 19);
  for (const input of root.querySelectorAll("input[type=datetime-local]")) {
    const label = input.labels[0]?.querySelector("span");
    if (label) label.textContent = label.textContent.replace("UTC", kavka.zone);
    // The value is empty if the URL has a form that the input cannot show, such as an age.
    if (input.defaultValue && input.value) {
      const at = new Date(`${input.defaultValue}Z`);
      input.defaultValue = toInputValue(new Date(at - at.getTimezoneOffset() * 60_000));
    }
    input.form.addEventListener("formdata", ({ formData }) => {
      if (input.value) formData.set(input.name, toInputValue(new Date(input.value)));
    });
  }
});

kavka.on("click", "[data-copy], [data-copy-from]", async (button) => {
  const text = button.dataset.copy ?? document.getElementById(button.dataset.copyFrom).textContent;
  if (navigator.clipboard) {
    await navigator.clipboard.writeText(text);
  } else {
    // Browsers offer the clipboard API only over HTTPS and on localhost.
    const supply = (event) => {
      event.clipboardData.setData("text/plain", text);
      event.preventDefault();
    };
    document.addEventListener("copy", supply, { once: true });
    document.execCommand("copy");
  }
  button.classList.add("copied");
  setTimeout(() => button.classList.remove("copied"), 1500);
});

// A form's response with data-address takes that address, from which it refreshes and reloads.
kavka.onContent((root) => {
  const part = root.querySelector("[data-address]");
  if (part) history.replaceState(null, "", kavka.url(part.dataset.address));
});

// A field with data-submit applies its form as soon as it changes.
kavka.on("change", "[data-submit]", (field) => field.form.requestSubmit());

// Parts with data-refresh="SECONDS" reload together, except while the user works in them.
{
  const isInUse = (part) =>
    part.querySelector("dialog[open], td input:checked, :is(input, select, textarea):focus") ||
    (!getSelection().isCollapsed && part.contains(getSelection().anchorNode));
  const parts = () => [...document.querySelectorAll("[data-refresh]")];
  const idleParts = () => parts().filter((part) => !isInUse(part));
  const refresh = async () => {
    if (!document.hidden && idleParts().length) await kavka.reload(idleParts);
  };
  let timer;
  const schedule = () => {
    const seconds = Math.min(60, ...parts().map((part) => part.dataset.refresh));
    clearTimeout(timer);
    timer = setTimeout(() => refresh().finally(schedule), 1000 * seconds);
  };
  kavka.onContent((root) => {
    if (root.matches("body, main")) schedule();
  });
  document.addEventListener("visibilitychange", refresh);
}
