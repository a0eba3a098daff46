// Compares two lists of texts, with a result that stays short when the lists are long.

/// No sentence if the lists are equal, and otherwise one about the first difference.
export function difference(subject, actual, expected) {
  for (let index = 0; index < Math.max(actual.length, expected.length); index++) {
    if (actual[index] !== expected[index])
      return [`${subject} has ${actual[index] ?? "nothing"} where ${expected[index] ?? "nothing"} is due`];
  }
  return [];
}

/// Messages as texts for `difference`.
export const linesOf = (messages) => messages.map(({ id, text }) => `${id} ${JSON.stringify(text)}`);
