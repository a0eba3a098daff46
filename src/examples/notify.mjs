// The part of push.mjs that you write. This version only prints each push.

/**
 * Sends one push. Replace the body with a call of your push service.
 *
 * Throw an error to have the push retried. An error whose `statusCode` is 404 or 410 says that the subscription is gone, and
 * is not retried. push.mjs does not log these errors, so log them here.
 * @param {string} user the recipient
 * @param {{ ns: string, room: string, id: string, user: string | null, text: unknown }} message
 */
export async function notify(user, message) {
  console.log(`push to ${user}: ${JSON.stringify(message.text)} from ${message.user} in ${message.room}`);
}
