// Lets a guest open only web pages, because Chromium's own pages show and change the whole browser.
"use strict";

/** @type {(context: {page: any}) => void} */
exports.default = ({ page }) => {
  const open = page.goto.bind(page);
  /** @type {(url: string, options: object) => Promise<unknown>} */
  page.goto = async (url, options) => {
    if (!/^https?:\/\//i.test(url)) throw new Error("Only http and https addresses can be opened.");
    return open(url, options);
  };
};
