// The message pages: rows that open the side panel, the running search, and the live tail.
"use strict";

// The whole row opens its message, unless the user is selecting text.
kavka.on("click", ".messages tbody tr", (row, { target }) => {
  if (!target.closest("a") && getSelection().isCollapsed) row.querySelector("a").click();
});

// Within the panel, Previous and Next load into the panel and mark their row.
kavka.onContent((root) => {
  const panel = root.closest("dialog.panel");
  if (!panel) return;
  for (const link of root.querySelectorAll("a[rel]")) link.dataset.panel = panel.id;
  const { href } = root.querySelector("[data-permalink]");
  const shown = [...document.querySelectorAll(".messages a")].find((each) => each.href === href);
  queueMicrotask(() => shown?.closest("tr").setAttribute("aria-current", "true"));
});

const columnsOf = (link) => new URL(link.href).searchParams.get("columns") ?? "";

function withColumns(address, columns) {
  const url = new URL(address);
  url.searchParams.set("columns", columns);
  return url;
}

/** Point the column links of a fetched page at the page that is shown. */
function adoptColumnLinks() {
  for (const link of document.querySelectorAll(".column-picker a")) {
    link.href = withColumns(location.href, columnsOf(link));
  }
}

/** Show the table's messages with other columns. Return false if they cannot be fetched. */
async function showColumns(columns) {
  const ROWS_PER_REQUEST = 200; // proxies limit the length of a URL
  const matches = document.getElementById("matches");
  const positions = [...matches.querySelectorAll("[data-at]")].map((row) => row.dataset.at);
  const url = withColumns(location.href, columns);
  url.pathname += ":table";
  url.searchParams.delete("cursor");
  const rows = new Map();
  let first = null;
  for (let start = 0; start < positions.length; start += ROWS_PER_REQUEST) {
    url.searchParams.set("at", positions.slice(start, start + ROWS_PER_REQUEST));
    const page = await kavka.fetchPage(url);
    if (!page) return false;
    first ??= page;
    for (const row of page.querySelectorAll("[data-at]")) rows.set(row.dataset.at, row);
  }
  if (!rows.size) return false;
  first.querySelector("tbody").replaceChildren(...positions.flatMap((at) => rows.get(at) ?? []));
  const hadFocus = matches.contains(document.activeElement);
  kavka.setContent(matches.querySelector(".table").parentElement, first.body.childNodes);
  history.replaceState(history.state, "", withColumns(location.href, columns));
  adoptColumnLinks();
  if (hadFocus) matches.querySelector("a").focus({ preventScroll: true });
  document.querySelector(".message-filter [name=columns]").value = columns;
  for (const link of document.querySelectorAll(":is(#pager, #downloads, .message-tools .segments) a")) {
    link.href = withColumns(link.href, columns);
  }
  return true;
}

/** Follow the search's cursor by fetching the pages that the Continue link leads to. */
function startSearch(status) {
  const byId = (id) => document.getElementById(id);
  const nextLink = () => document.querySelector("#pager [data-follow]");
  let running = null; // the AbortController of the current run

  function show(state) {
    for (const each of document.querySelectorAll("[data-while]")) {
      each.hidden = !each.dataset.while.split(" ").includes(state);
    }
  }

  function addMatches(fresh) {
    const table = document.querySelector("#matches tbody");
    if (table) {
      const rows = document.createElement("tbody");
      kavka.setContent(rows, fresh.querySelectorAll("tbody tr"));
      table.append(...rows.children);
      return;
    }
    // Only the first page knows why nothing matches.
    if (byId("matches").matches("[data-explained]") && !fresh.querySelector("tbody")) return;
    kavka.setContent(byId("matches"), fresh.childNodes);
    adoptColumnLinks();
  }

  function addPage(page) {
    addMatches(page.getElementById("matches"));
    const known = new Set([...byId("partition-errors").children].map((each) => each.textContent));
    const errors = [...page.getElementById("partition-errors").children];
    byId("partition-errors").append(...errors.filter((each) => !known.has(each.textContent)));
    for (const id of ["progress", "unreadable", "downloads", "pager"]) {
      const fresh = page.getElementById(id);
      // Replacing a link between the press and the release of the mouse button loses the click.
      if (fresh.innerHTML !== byId(id).innerHTML) byId(id).replaceChildren(...fresh.childNodes);
    }
  }

  function fail(reason = "") {
    status.querySelector("[data-reason]").textContent = reason;
    show("failed");
  }

  async function run() {
    const { signal } = (running = new AbortController());
    show("running");
    try {
      while (nextLink()) {
        const response = await fetch(nextLink().href, { headers: { accept: "text/html" }, signal });
        if (response.redirected) return location.reload(); // to log in and come back
        const page = kavka.parse(await response.text());
        if (!page.getElementById("matches")) {
          return fail(page.querySelector("main [role=alert]")?.textContent);
        }
        addPage(page);
      }
      show("done");
    } catch (error) {
      if (signal.aborted) show("stopped");
      else fail(error.message);
    } finally {
      running = null;
    }
  }

  // The search pauses meanwhile, or it would add rows with the former columns.
  async function changeColumns(columns) {
    if (byId("matches").ariaBusy) return;
    byId("matches").ariaBusy = "true";
    const wasRunning = running !== null;
    running?.abort();
    const isShown = await showColumns(columns);
    byId("matches").ariaBusy = null;
    if (!isShown) location.assign(withColumns(location.href, columns)); // which shows the reason
    else if (wasRunning) run();
  }

  kavka.on("click", ".column-picker a", (link, event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    changeColumns(columnsOf(link));
  });

  const form = document.querySelector(".message-filter");
  const criteria = () => JSON.stringify([...new FormData(form)].filter(([name]) => name !== "columns"));
  const searched = criteria();
  form.addEventListener("submit", (event) => {
    const columns = form.elements.columns.value;
    if (criteria() !== searched || columns === columnsOf(location)) return;
    event.preventDefault();
    changeColumns(columns);
  });

  status.querySelector("[data-stop]").addEventListener("click", () => {
    if (byId("matches").ariaBusy) return;
    if (running) running.abort();
    else run();
  });
  addEventListener("pagehide", () => running?.abort());
  if (nextLink()) run();
}

for (const status of document.querySelectorAll(".search-status")) startSearch(status);

function startTail(tail) {
  const RENDER_MS = 200;
  const rowsMax = Number(tail.dataset.rowsMax);
  const table = tail.querySelector("tbody");
  const pause = tail.querySelector("[data-pause]");
  const source = new EventSource(tail.dataset.url);
  let waiting = []; // events that are not shown yet, newest first
  let received = 0;
  let unreadable = 0;
  let paused = false;
  let connection = null; // "open" or "lost" after the first attempt
  let exists = true;

  function showState() {
    let state = connection;
    if (connection === "open" && paused) state = "paused";
    if (connection === "open" && !exists) state = "deleted";
    for (const each of tail.querySelectorAll("[data-state]")) {
      each.hidden = each.dataset.state !== state;
    }
    const [whileRunning, whilePaused] = pause.children;
    whileRunning.hidden = paused;
    whilePaused.hidden = !paused;
  }

  function render() {
    tail.querySelector("[data-received]").textContent = received.toLocaleString();
    document.querySelector("#unreadable").hidden = !unreadable;
    document.querySelector("#unreadable b").textContent = unreadable.toLocaleString();
    if (paused || !waiting.length) return;
    const template = document.createElement("template");
    template.innerHTML = waiting.map((each) => each.rows).join("");
    waiting = [];
    const rows = document.createElement("tbody");
    kavka.setContent(rows, template.content.children);
    for (const link of rows.querySelectorAll("a")) link.href = kavka.url(link.getAttribute("href"));
    table.prepend(...rows.children);
    while (table.rows.length > rowsMax) table.deleteRow(-1);
  }

  source.addEventListener("message", ({ data }) => {
    const event = JSON.parse(data);
    received += event.count;
    let newer = 0;
    waiting = [event, ...waiting].filter(({ count }) => (newer += count) - count < rowsMax);
  });

  source.addEventListener("unreadable", ({ data }) => { unreadable += Number(data); });

  source.addEventListener("exists", ({ data }) => {
    exists = JSON.parse(data);
    showState();
  });

  source.addEventListener("open", () => {
    exists = true;
    if (connection === "lost") tail.querySelector("[data-gap]").hidden = false;
    connection = "open";
    showState();
  });

  // An event with data is an error that the server reports, and reconnecting would not help.
  source.addEventListener("error", ({ data }) => {
    connection = "lost";
    if (data) {
      source.close();
      tail.querySelector("[data-state=lost]").append(" ", JSON.parse(data));
    }
    showState();
  });

  pause.addEventListener("click", () => {
    render();
    paused = !paused;
    showState();
  });

  tail.querySelector("[data-clear]").addEventListener("click", () => {
    waiting = [];
    received = unreadable = 0;
    table.replaceChildren();
  });

  setInterval(render, RENDER_MS);
  addEventListener("pagehide", () => source.close());
  addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
}

for (const tail of document.querySelectorAll("#tail")) startTail(tail);
