// The frame: the time zone and theme buttons, the alarm badge and the search.
"use strict";

document.querySelector("[data-zone]").setAttribute("aria-pressed", kavka.utc);
kavka.on("click", "[data-zone]", () => {
  localStorage.setItem("zone", kavka.utc ? "local" : "utc");
  location.reload();
});

// The theme is a cookie, so that the server renders the next page in it without a flash. Choosing
// the system's theme removes the cookie, and the console follows the system again.
kavka.on("click", "[data-switch-theme]", () => {
  const { dataset } = document.documentElement;
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const theme = (dataset.theme ?? system) === "dark" ? "light" : "dark";
  const seconds = theme === system ? 0 : 365 * 86_400;
  document.cookie = `kavka-theme=${theme}; path=/; max-age=${seconds}; samesite=lax`;
  if (theme === system) delete dataset.theme;
  else dataset.theme = theme;
});

// Keep the selected menu entry visible in a low window.
for (const entry of document.querySelectorAll(".side [aria-current]")) {
  const sidebar = entry.closest(".side > div");
  sidebar.scrollTop = entry.offsetTop + 2 * entry.offsetHeight - sidebar.clientHeight;
}

// Keep the selected tab visible when the tabs do not fit.
for (const tab of document.querySelectorAll(".tabs [aria-current]")) {
  tab.parentElement.scrollLeft = tab.offsetLeft - tab.parentElement.clientWidth / 2;
}

// The alarm badge is loaded separately, so that no page waits for the alarms.
{
  const address = document.querySelector("[data-alarms-url]")?.dataset.alarmsUrl;

  const show = (text) => {
    for (const badge of document.querySelectorAll(".alarm-count")) {
      badge.textContent = text;
      badge.hidden = text === "0";
      badge.classList.toggle("unknown", text === "?");
    }
  };

  const update = async () => {
    const count = await fetch(address).then((response) => response.json()).catch(() => null);
    const text = String(count?.raised ?? "?");
    sessionStorage.setItem("alarms", text);
    show(text);
  };

  if (address) {
    show(sessionStorage.getItem("alarms") ?? "0");
    update();
    document.addEventListener("kavka:reloaded", update);
  }
}

// The search suggests matches as the user types. Enter opens the first one.
{
  const form = document.querySelector(".top .search");
  const input = form?.elements.q;
  const list = form?.querySelector(".suggestions");
  let debounce;
  let shownText = null;

  const suggest = async () => {
    const text = input.value;
    const page = await kavka.fetchPage(`${form.action}?${new URLSearchParams({ q: text })}`);
    if (text !== input.value) return;
    const results = page?.getElementById("results");
    results?.removeAttribute("id");
    list.replaceChildren(results ?? "");
    list.hidden = !results || !text || !form.contains(document.activeElement);
    shownText = text;
  };

  form?.addEventListener("input", () => {
    clearTimeout(debounce);
    debounce = setTimeout(suggest, 120);
  });

  form?.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (shownText !== input.value) await suggest();
    const first = list.querySelector("a");
    if (first) first.click();
    else form.submit();
  });

  form?.addEventListener("keydown", (event) => {
    const stops = [input, ...list.querySelectorAll("a")];
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) {
      event.preventDefault();
      stops.at((stops.indexOf(document.activeElement) + step) % stops.length).focus();
    } else if (event.key === "Escape") {
      input.focus();
      list.hidden = true;
    }
  });

  // Safari does not focus a clicked link, so the list would close before the click arrives.
  list?.addEventListener("mousedown", (event) => event.preventDefault());
  form?.addEventListener("focusout", ({ relatedTarget }) => {
    if (!form.contains(relatedTarget)) list.hidden = true;
  });

  // Ctrl+K focuses this search. "/" focuses the page's own search field, if it has one.
  addEventListener("keydown", (event) => {
    let field;
    if (event.key === "k" && (event.ctrlKey || event.metaKey)) {
      field = input;
    } else if (event.key === "/" && !event.target.matches("input, select, textarea")) {
      field = document.querySelector("main input[type=search]") ?? input;
    }
    if (!field) return;
    event.preventDefault();
    field.focus();
    field.select();
  });
}
