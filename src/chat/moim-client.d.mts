// Types of moim's client module. Each node serves this file at `/socket.io/moim-client.d.mts`. It needs `moim.d.ts` beside it.

import type { ManagerOptions, Socket, SocketOptions } from "socket.io-client";
import type { ChatSocket, ErrorCode, Requests } from "./moim.js";

/** The part of `fetch`'s response that is used. The body is the token, as text or as the JSON `{ "token": … }`. */
export interface TokenResponse {
  ok: boolean;
  status: number;
  text(): Promise<string>;
}

/**
 * Provides a token. Status 401 or 403, `null` and `undefined` mean that the login has ended. Any other status, an exception or 10 seconds
 * without a result lead to a retry.
 */
export type GetToken = () => Token | Promise<Token>;
type Token = TokenResponse | { token: string } | string | null | undefined;

/** Socket.IO's own options override the module's. */
export interface Options extends Partial<ManagerOptions & SocketOptions> {
  /** Sent as `auth.token`. A JWT is reused for reconnects, and renewed before it expires. */
  token?: GetToken | string;
}

type Io = (url: any, options: any) => Socket<any, any>;

/** Calls `io`, and returns its socket. For a worker's namespace, name the socket's type: `createSocket<Socket>(…)`. */
export function createSocket<S = ChatSocket>(io: Io, options?: Options): S;
export function createSocket<S = ChatSocket>(io: Io, url: string | undefined, options?: Options): S;

/** The reason for which `send` rejects. After `unavailable`, the request may have taken effect. */
export interface SendError extends Error {
  code: ErrorCode;
  retry: boolean;
  /** The ack with `ok: false`, if there was one. A worker's ack may have no `code` or `retry`. */
  ack?: unknown;
}

export interface SendOptions {
  /** Milliseconds from the call until the request is given up. The default is 60,000. Keep it below the `mid.window` setting. */
  timeout?: number;
}

/**
 * Sends a request after the socket's earlier ones, and resolves to its ack. Rejects with a `SendError` if the request is refused or
 * times out, or if the socket is closed for good.
 *
 * The chat's requests are retried after a lost ack or a retryable refusal, and a `message` gets a `mid` unless it has one. All other
 * events are sent unchanged, and only once.
 */
export function send<Event extends keyof Requests, Text = string, Fields = unknown>(
  socket: ChatSocket<Text, Fields>,
  event: Event,
  payload: Requests<Text, Fields>[Event][0],
  options?: SendOptions,
): Promise<{ ok: true } & Requests<Text, Fields>[Event][1]>;
export function send(socket: ChatSocket<any, any>, event: "rooms"): Promise<{ ok: true; rooms: string[] }>;
export function send(socket: ChatSocket<any, any>, event: "blocks"): Promise<{ ok: true; users: string[] }>;
/** An event for a worker, a backend or a Rust handler. */
export function send<S extends Socket<any, any>, Event extends string>(
  socket: S,
  event: S extends Socket<any, infer Emits> ? Exclude<Event, ChatRequestIn<keyof Emits>> : never,
  payload?: unknown,
  options?: SendOptions,
): Promise<any>;

/** Keeps a wrong payload for the chat from matching the last overload. An untyped socket's events are all strings. */
type ChatRequestIn<Events> = string extends Events ? never : "moim:token" extends Events ? keyof Requests : never;
