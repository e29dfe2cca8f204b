// Dialogs around forms, and side panels.
"use strict";

{
  const fill = (form, values) => {
    for (const field of form.elements) {
      if (!Object.hasOwn(values, field.name)) continue;
      const value = values[field.name];
      if (field.matches("[type=checkbox], [type=radio]")) {
        field.checked = value === true || [value].flat().map(String).includes(field.value);
      } else {
        field.value = value ?? "";
      }
    }
  };

  /** Show a dialog with its original values or with `values`, but not with an abandoned edit. */
  const open = (dialog, values = {}) => {
    const form = dialog.querySelector(":scope > form");
    if (form) {
      form.querySelector("[data-error]")?.remove();
      form.reset();
      // Resetting a form leaves its hidden fields as they were last filled.
      for (const field of form.querySelectorAll("[type=hidden]")) {
        field.dataset.original ??= field.value;
        field.value = field.dataset.original;
      }
      fill(form, values);
      kavka.renewTokens(form);
    }
    dialog.showModal();
    const first = dialog.querySelector(".body :is(input:not([type=hidden], [readonly]), select, textarea)");
    first?.focus();
    if (first instanceof HTMLInputElement) first.select(); // so that typing replaces a suggestion
  };

  // Recent browsers run these commands without a script, but cannot fill in the form.
  kavka.on("click", "button[commandfor]", (button, event) => {
    event.preventDefault();
    const dialog = document.getElementById(button.getAttribute("commandfor"));
    if (button.getAttribute("command") === "close") dialog.close();
    else open(dialog, JSON.parse(button.dataset.fill ?? "{}"));
  });

  kavka.onContent((root) => {
    const dialog = root.querySelector("dialog[data-open]");
    if (dialog) open(dialog);
  });

  // A link to "#ID" opens that dialog.
  const linked = document.getElementById(location.hash.slice(1));
  if (linked?.matches("dialog:not([open])")) open(linked);

  const showError = (form, text) => {
    const note = Object.assign(document.createElement("div"), {
      className: "note bad",
      role: "alert",
      textContent: text,
    });
    note.dataset.error = "";
    form.querySelector("[data-error]")?.remove();
    (form.querySelector(".body") ?? form).prepend(note);
    note.scrollIntoView({ block: "center" });
  };

  const showResponse = async (form, response) => {
    if (response.redirected) {
      location.assign(response.url);
      return;
    }
    kavka.renewTokens(form);
    if (response.headers.get("content-type") === "application/json") {
      showError(form, (await response.json()).error.message); // such as for a host that is not allowed
      return;
    }
    const page = kavka.parse(await response.text());
    const main = page.getElementById("main");
    const error = main?.querySelector(response.ok ? "[data-error]" : "[data-error], [role=alert]");
    if (error || !main) {
      showError(form, (error ?? page.body).textContent.trim());
      return;
    }
    // The response is a next step, such as a preview or a confirmation.
    history.pushState(null, "", response.url);
    addEventListener("popstate", () => location.reload());
    document.title = page.title;
    kavka.setContent(document.getElementById("main"), main.childNodes);
    scrollTo(0, 0);
  };

  // Submit in the background, so that the dialog and its input stay if the server rejects it.
  // Other forms ask for that with data-unreachable if the console may stop after it responds:
  // the browser could then not load the scripts and styles of a new page.
  kavka.on("submit", "form[method=post][data-unreachable]", async (form, event) => {
    if (event.defaultPrevented) return;
    event.preventDefault();
    const button = event.submitter;
    const data = new FormData(form, button);
    const body = form.enctype === "multipart/form-data" ? data : new URLSearchParams(data);
    // A field named "action" would hide form.action.
    const address = button?.getAttribute("formaction") ?? form.getAttribute("action") ?? "";
    if (button) button.disabled = true;
    try {
      const request = { method: "POST", body, headers: { accept: "text/html" } };
      await showResponse(form, await fetch(address, request));
    } catch {
      showError(form, form.dataset.unreachable);
    } finally {
      if (button) button.disabled = false;
    }
  });

  let panelLink = null;

  kavka.on("click", "a[data-panel]", async (link, event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    panelLink = link;
    const content = (await kavka.fetchPage(link.href))?.querySelector("[data-panel-content]");
    if (panelLink !== link) return;
    if (!content) {
      location.assign(link.href); // the full page says what went wrong
      return;
    }
    const panel = document.getElementById(link.dataset.panel);
    const title = content.dataset.panelContent;
    if (title) panel.querySelector("h2").textContent = title;
    kavka.setContent(panel.querySelector(".body"), content.childNodes);
    panel.show();
    document.querySelector("tr[aria-current]")?.removeAttribute("aria-current");
    link.closest("tr")?.setAttribute("aria-current", "true");
  });

  // Browsers close only modal dialogs with Escape.
  addEventListener("keydown", ({ key }) => {
    if (key === "Escape") document.querySelector("dialog.panel[open]")?.close();
  });

  document.addEventListener("close", ({ target }) => {
    if (target.matches(".panel")) {
      document.querySelector("tr[aria-current]")?.removeAttribute("aria-current");
    }
  }, { capture: true });
}
