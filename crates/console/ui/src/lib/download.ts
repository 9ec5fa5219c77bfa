// Saves data as a file.

export function download(name: string, parts: BlobPart[]): void {
  const link = document.createElement("a");
  // This type keeps the browser from rendering the data.
  link.href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
