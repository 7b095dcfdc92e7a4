// Preloaded by Node.js in an isolated sandbox. Version 22 warns at each start that its use of the
// proxy is experimental. --disable-warning would stop versions before 20.11 from starting.
for (const listener of process.listeners("warning")) {
  process.removeListener("warning", listener);
  process.on("warning", (warning) => {
    if (!warning || warning.code !== "UNDICI-EHPA") listener(warning);
    // A worker thread warns before it loads this file. Yarn passes these options to its workers.
    else process.execArgv.unshift("--disable-warning=UNDICI-EHPA");
  });
}
