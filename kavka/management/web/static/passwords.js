// Show whether the server would accept a password, while the user types it.

const DELAY_MS = 300;
const timers = new WeakMap();

async function fetchVerdict(field) {
  const { elements } = field.form;
  const body = new URLSearchParams({
    form_token: elements.form_token.value,
    password: field.value,
    user: elements.user?.value ?? "",
  });
  try {
    const response = await fetch(kavka.url("/password:check"), { method: "POST", body });
    if (response.ok && !response.redirected) return kavka.parse(await response.text()).body.children;
  } catch {
    // The server checks the password again when the form is submitted.
  }
  return [];
}

async function showVerdict(field) {
  const { value } = field;
  const verdict = value ? await fetchVerdict(field) : [];
  if (field.value !== value) return;
  field.parentElement.querySelector("[role=status]").replaceChildren(...verdict);
}

kavka.on("input", "input[type=password][name$=password]", (field) => {
  if (!timers.has(field)) {
    const status = document.createElement("span");
    status.setAttribute("role", "status");
    field.after(status);
    field.form.addEventListener("reset", () => status.replaceChildren());
  }
  clearTimeout(timers.get(field));
  timers.set(field, setTimeout(showVerdict, DELAY_MS, field));
});
