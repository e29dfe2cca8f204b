// A double click submits a form once.
"use strict";

/** Make the next submission of the forms in `root` a new one. The server ignores a repeat. */
kavka.renewTokens = (root) => {
  const random = crypto.getRandomValues(new BigUint64Array(1))[0];
  for (const field of root.querySelectorAll("[name=form_token]")) {
    field.value = `${field.value.split(".")[0]}.${random}`;
  }
};

// Back can restore a page whose form has been submitted.
addEventListener("pageshow", () => kavka.renewTokens(document));

// The second click can land on the next page, such as on a confirmation or on another row.
kavka.on("click", "form[method=post] button:not([type=button])", (button, event) => {
  if (event.detail > 1) event.preventDefault();
});
