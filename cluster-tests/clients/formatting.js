// Sends dates, sums, phone numbers and prices through the renderer of the web chat and the page.
//
// A browser evaluates this file on a chat's page. The result lists the texts that lose or change a
// digit, a sign or a word, and the Markdown that stays raw.
/* global document */
(async () => {
  const { markdown } = await import("/chat/markdown.js");
  let seed = 1;
  /** @type {(end: number) => number} */
  const below = (end) => (seed = (seed * 48271) % 2147483647) % end;
  /** @type {<T>(...all: T[]) => T} */
  const oneOf = (...all) => all[below(all.length)];
  const number = () => oneOf(below(10), below(32), below(3000), `0${below(100)}`);
  const word = () => oneOf("December", "März", "cakes", "Tee", "guests", "год");

  const FACTS = [
    () => `${number()}${oneOf(".", ")")} ${word()}`,
    () => `${number()}. ${number()}. ${number()}`,
    () => `${number()}.`,
    () => `${number()}${oneOf("*", "**", "***", "~", "~~", "_", " * ", "^", " - ")}${number()} ${word()}`,
    () => `(${number()}+${number()})*(${number()}-${number()})`,
    () => `a*b = ${number()}`,
    () => `${oneOf("+", "+ ", "* ", "# ", "#")}${number()} ${number()} ${number()}`,
    () => `*${number()}*${number()}#`,
    () => `${oneOf("-", "- ", "+ ", "~", "> ", ">", ">= ", "< ")}${oneOf("", "$", "€")}${number()},50`,
    () => `${number()} €*`,
    () => `[${number()}]: ${number()}-${number()}`,
    () => `${word()} [large](${number()}.50)`,
    () => `\\\\nas\\${number()}\\`,
  ];
  const fact = () => oneOf(...FACTS)();
  const facts = () => Array.from({ length: 1 + below(4) }, fact);

  // Each form returns Markdown, and the text that a reader must see.
  const FORMS = [
    (all) => Array(2).fill(all.join(oneOf("\n", "\n\n"))),
    (all) => Array(2).fill(all.join(oneOf(" and ", ", ", " "))),
    (all) => [`**Note:**\n${all.join("\n")}`, `Note: ${all.join(" ")}`],
    (all) => [`## Dates\n\n${all.join("\n")}`, `Dates ${all.join(" ")}`],
    (all) => ["*", all.join().includes("€*") ? "*" : "•"].map((mark) => all.map((it) => `${mark} Item ${it}`).join("\n")),
    (all) => Array(2).fill(all.map((it) => `${number()}. ${it}`).join("\n")),
    (all) => [`| When |\n|---|\n${all.map((it) => `| ${it} |`).join("\n")}`, `When ${all.join(" ")}`],
  ];
  const cases = [
    ["24. December\n31. December\n6. January", "24. December 31. December 6. January"],
    ["2*3 cakes = **6**, 4*5 teas = **20**", "2*3 cakes = 6, 4*5 teas = 20"],
    ["*Tea* costs **3.50 €**, ~~4 €~~ is `over`. 这是**重要**的", "Tea costs 3.50 €, 4 € is over. 这是重要的"],
    ["| Tea |\n|---|\n| 4 €* |\n\n* incl. VAT", "Tea 4 €* * incl. VAT"],
    ["* *Green* tea\n* **Black** tea", "• Green tea • Black tea"],
    ["# Menu\n> Fresh\n> today", "Menu Fresh today"],
    ["| Tea |\n|---|\n| 3 | 4 |", "| Tea | |---| | 3 | 4 |"],
    ['[Call](tel:+4930 "from 9")', "Call (+4930) from 9"],
    ["```12 euros\nx\n```", "12 euros x"],
    ...Array.from({ length: 1500 }, () => oneOf(...FORMS)(facts())),
  ];
  /** @type {(text: string) => string} */
  const squeezed = (text) => text.replace(/\s/g, "");
  return cases.flatMap(([written, expected]) => {
    const made = document.body.appendChild(markdown(written));
    // `innerText` lacks the numbers that a browser counts by itself.
    const shown = made.innerText;
    made.remove();
    return squeezed(shown) === squeezed(expected) ? [] : [{ written, shown }];
  }).slice(0, 10);
})();
