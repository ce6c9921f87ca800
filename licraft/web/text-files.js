// Reads the files that users choose: in UTF-8 or UTF-16, or inside a saved email. Other bytes become U+FFFD.

function decodeBytes(bytes) {
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.slice(0, 2).join()] ?? "utf-8";
  return new TextDecoder(encoding).decode(bytes);
}

export const readTextFile = async (file) => (file ? decodeBytes(new Uint8Array(await file.arrayBuffer())) : "");

const decodeBinary = (text) => decodeBytes(Uint8Array.from(text, (character) => character.charCodeAt(0)));

function decodePart(section) {
  const body = section.slice(section.indexOf("\n\n") + 2).split(/\n--(?!-\n)\S/)[0];
  if (/^quoted-printable/i.test(section))
    return decodeBinary(body.replace(/=(?:\n|([0-9A-F]{2}))/g, (_, hex) => (hex ? String.fromCharCode(Number.parseInt(hex, 16)) : "")));
  try {
    return /^base64/i.test(section) ? decodeBinary(atob(body)) : body;
  } catch {
    return ""; // The part is truncated.
  }
}

/** Return the parts of a saved email that contain `marker`, or else the text itself. The rest is not uploaded. */
export function unwrapEmail(text, marker) {
  const sections = text.replace(/\r\n?/g, "\n").split(/^content-transfer-encoding:\s*/im).slice(1);
  const parts = sections.map(decodePart).filter((part) => part.includes(marker) && !/<(html|div|br|p)\b/i.test(part));
  return [...new Map(parts.map((part) => [part.replace(/\s/g, ""), part])).values()].join("\n") || text;
}
