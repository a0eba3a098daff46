// Sends a picture as a link to your own storage. This file runs in the client.
// The guide is src/docs/extend/recipes.md in moim's repository.

/**
 * Uploads a file, and sends a message whose field `picture` has the file's address. Resolves to the ack of the message.
 * @param {import("socket.io-client").Socket} socket
 * @param {string} room
 * @param {File} file
 * @param {string} uploadUrl an address from your backend that accepts a PUT, such as a presigned URL of S3
 */
export async function sendPicture(socket, room, file, uploadUrl) {
  const upload = await fetch(uploadUrl, { method: "PUT", body: file });
  if (!upload.ok) throw new Error(`the upload has failed with ${upload.status}`);

  // The query holds the permission to upload, which the other members must not get.
  const picture = uploadUrl.split("?")[0];
  return socket.emitWithAck("message", { room, text: file.name, picture, mid: crypto.randomUUID() });
}

/**
 * The address of a message's picture, or null if the message has no picture that is safe to show.
 * Any member can send any address, so only addresses in your storage are accepted.
 * @param {{ picture?: any }} message
 * @param {string} storage the beginning of these addresses, with a slash at its end, such as "https://files.example/chat/"
 * @returns {string | null}
 */
export function pictureOf({ picture }, storage) {
  // Parsing resolves "..", with which an address could begin in the storage and lead out of it.
  const address = URL.canParse(picture) ? new URL(picture).href : "";
  return address.startsWith(storage) ? address : null;
}
