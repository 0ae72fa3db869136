// Calls echo.Echo from the form of index.html.
import { dial } from "./qtalk.mjs";

const form = document.forms[0];
form.onsubmit = async (event) => {
  event.preventDefault();
  try {
    const session = await dial(form.node.value);
    form.answer.value = await session.call("echo.Echo.Say", form.text.value).finally(() => session.close());
  } catch (error) {
    form.answer.value = error;
  }
};
