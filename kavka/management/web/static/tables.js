// Sorting, filtering and selecting the rows of tables.
"use strict";

{
  const collator = new Intl.Collator(undefined, { numeric: true });

  // The order and filter of each table, which are applied again after a refresh.
  const views = new Map();

  const viewOf = (table) => {
    const key = table.id || table.tHead?.textContent;
    if (!views.has(key)) views.set(key, { column: null, descending: false, filter: "" });
    return views.get(key);
  };

  const dataRows = (body) => [...body.rows].filter((row) => !row.matches(".subtotal"));

  /** Return the number or text by which a cell sorts, or null if its value is unknown. */
  const sortKey = (cell) => {
    const text = cell?.dataset.value ?? cell?.querySelector("time")?.dateTime ?? cell?.textContent;
    const value = text?.trim() ?? "";
    if (["", "–", "None"].includes(value)) return null;
    const digits = value.replaceAll(",", "");
    if (/^-?\d{16,40}$/.test(digits)) return BigInt(digits); // a Number would round it
    const number = Number(digits);
    return Number.isNaN(number) ? value : number;
  };

  const sortRows = (table) => {
    const { column, descending } = viewOf(table);
    if (column === null) return;
    for (const heading of table.tHead.rows[0].cells) {
      if (heading.cellIndex === column) heading.ariaSort = descending ? "descending" : "ascending";
      else heading.removeAttribute("aria-sort");
    }
    const compare = ([a], [b]) => {
      if (a === null || b === null) return (a === null) - (b === null); // unknown values go last
      const areNumbers = typeof a !== "string" && typeof b !== "string";
      const order = areNumbers ? (a > b) - (a < b) : collator.compare(a, b);
      return descending ? -order : order;
    };
    for (const body of table.tBodies) {
      const rows = dataRows(body);
      const next = rows.at(-1)?.nextElementSibling ?? null;
      const keyed = rows.map((row) => [sortKey(row.cells[column]), row]);
      for (const [, row] of keyed.sort(compare)) body.insertBefore(row, next);
    }
  };

  const filterRows = (input) => {
    const container = input.closest(".table");
    const words = input.value.toLowerCase().split(/\s+/).filter(Boolean);
    let matches = 0;
    for (const body of container.querySelector("table").tBodies) {
      const rows = dataRows(body);
      for (const row of rows) {
        const text = row.textContent.toLowerCase();
        row.hidden = !words.every((word) => text.includes(word));
        if (!row.hidden) matches += 1;
      }
      body.hidden = words.length > 0 && rows.every((row) => row.hidden);
    }
    container.querySelector(".no-match")?.remove();
    if (words.length && !matches) {
      const message = { className: "no-match", textContent: input.dataset.noMatch };
      container.append(Object.assign(document.createElement("p"), message));
    }
  };

  const tableOf = (input) => input.closest(".table").querySelector("table");

  kavka.on("click", "[data-sort]", (button) => {
    const heading = button.closest("th");
    const table = heading.closest("table");
    const view = viewOf(table);
    const again = view.column === heading.cellIndex;
    view.descending = again ? !view.descending : heading.matches(".number");
    view.column = heading.cellIndex;
    sortRows(table);
  });

  kavka.on("input", "[data-filter-rows]", (input) => {
    viewOf(tableOf(input)).filter = input.value;
    filterRows(input);
  });

  // Enter in a filter field must not submit a form around the table.
  kavka.on("keydown", "[data-filter-rows]", (_, event) => {
    if (event.key === "Enter") event.preventDefault();
  });

  kavka.onContent((root) => {
    for (const table of root.querySelectorAll("table:has([data-sort])")) sortRows(table);
    for (const input of root.querySelectorAll("[data-filter-rows]")) {
      input.value = viewOf(tableOf(input)).filter;
      if (input.value) filterRows(input);
    }
  });

  // A list that the server filters is reloaded as the user types.
  let debounce;
  kavka.on("input", "input[name=filter]", (input) => {
    if (!document.getElementById("rows")) return;
    clearTimeout(debounce);
    debounce = setTimeout(() => {
      history.replaceState(null, "", `?${new URLSearchParams(new FormData(input.form))}`);
      kavka.reload(() => document.querySelectorAll("#rows, #pages"));
    }, 250);
  });

  // The "select all" checkbox selects the visible rows.
  kavka.on("change", "[data-all]", (all) => {
    const boxes = all.closest("table").querySelectorAll("tr:not([hidden]) [type=checkbox]");
    for (const box of boxes) box.checked = all.checked;
  });

  // Keyboard users can scroll a table only if it can have the focus.
  const markScrollingTables = () => {
    for (const wide of document.querySelectorAll(".wide")) {
      if (wide.scrollWidth > wide.clientWidth) wide.tabIndex = 0;
      else wide.removeAttribute("tabindex");
    }
  };
  addEventListener("resize", markScrollingTables);

  kavka.onContent((root) => {
    for (const all of root.querySelectorAll("[data-all]")) all.hidden = false;
    markScrollingTables();
  });
}
