// Hands a text to the browser as a file.

export function saveFile(name, type, ...parts) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(parts, { type }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

export const saveJson = (name, value) =>
  saveFile(`${name}.json`, "application/json", JSON.stringify(value, null, 2), "\n");
