// Compares what the server sent with what the oracle expects. A function in an expected value is a predicate.
import { inspect } from "node:util";

export const anything = () => true;
export const aNumber = (value) => typeof value === "number";
export const aString = (value) => typeof value === "string";

const described = (description, predicate) => Object.assign(predicate, { [inspect.custom]: () => description });

export const oneOf = (...choices) =>
  described({ oneOf: choices }, (value) => choices.some((choice) => matches(value, choice)));
export const maybe = (expected) => oneOf(undefined, expected);

/// A list of these distinct items.
export const inAnyOrder = (items) =>
  described(
    items,
    (list) => list?.length === items.length && items.every((item) => list.some((each) => matches(each, item))),
  );

/// A field that is not expected is a mismatch, because it may be a leak.
export function matches(actual, expected) {
  if (typeof expected === "function") return expected(actual);
  if (!actual || !expected || typeof actual !== "object" || typeof expected !== "object") return actual === expected;
  return Object.keys({ ...actual, ...expected }).every((key) => matches(actual[key], expected[key]));
}

/// Pairs each received `{ event, data }` with one that is due. `paired` has the latter, in the order of arrival.
export function pairUp(received, due) {
  const open = [...due];
  const paired = [];
  const unexpected = [];
  for (const got of received) {
    const fitting = open.filter(({ event, data }) => event === got.event && matches(got.data, data));
    const partner = fitting.find(({ optional }) => !optional) ?? fitting[0];
    if (partner) paired.push(...open.splice(open.indexOf(partner), 1));
    else unexpected.push(got);
  }
  return { paired, unexpected, missing: open.filter(({ optional }) => !optional) };
}

export const show = (value) =>
  inspect(value, { depth: 8, breakLength: Infinity, compact: true }).replace(/\w+: undefined,? /g, "");
