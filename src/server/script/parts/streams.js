// Follows the text stream of a channel. `client/streams.rs` has the same rules.
//
// The client subscribes to the stream's topic, and reads its history backwards until it has the latest run's start.

import { sleep } from "./common.js";
import { Refusal } from "./errors.js";
import { callEach } from "./events.js";
import { parseOrText } from "./json.js";
import { runQuery } from "./queries.js";
import { StreamAssembly } from "./streams/assembly.js";

const STREAM_PAGE = 1000;
const STREAM_RETRY_MS = 1000;

/** @typedef {import("../exosphere.js").StreamView} StreamView */

/** @type {StreamView} */
const UNREAD_STREAM = { id: null, text: "", data: [], status: "loading", error: null };

/** The latest text of one stream, for one call of `client.stream`. */
export class FollowedStream {
  view = UNREAD_STREAM;
  /** @type {{ assembly: StreamAssembly, channel: import("../exosphere.js").Channel<any, any> } | null} Null once it is closed. */
  #reading = null;
  #postman;
  #topic;
  #name;
  #options;
  #unlisten;

  /**
   * @param {import("./postman.js").Postman} postman
   * @param {{ topic: string, name: string }} stream
   * @param {import("../exosphere.js").StreamOptions} options
   */
  constructor(postman, { topic, name }, options) {
    if (typeof topic !== "string" || !topic.startsWith("/") || !/^[\w-]+$/.test(name ?? ""))
      throw new TypeError('a stream needs a topic and a name, such as ("/ticket/7", "draft")');
    this.#postman = postman;
    this.#topic = topic;
    this.#name = name;
    this.#options = options;
    this.#unlisten = postman.listen("onUser", () => this.#restart());
    this.#read();
  }

  /** @type {() => Promise<boolean>} */
  stop = async () => {
    if (this.view.id === null) return false;
    return runQuery(this.#postman, { topic: this.#topic, name: "exosphere:stop", data: [this.#name, this.view.id] });
  };

  close = () => {
    this.#unlisten();
    this.#reading?.channel.unsubscribe();
    this.#reading = null;
    this.#postman.writtenStreams.delete(this);
    this.view = { ...UNREAD_STREAM, status: "closed" };
  };

  /** Keeps Vue from wrapping this in a proxy, which would lack the private fields. */
  get [Symbol.toStringTag]() {
    return "ExosphereStream";
  }

  #restart() {
    this.#read();
    this.#show(UNREAD_STREAM);
  }

  /** Subscribes with the history, in place of an earlier subscription. The view stays until the run is whole again. */
  #read() {
    const before = this.#reading?.channel;
    const assembly = new StreamAssembly();
    const channel = this.#postman.channels.subscribe(
      `@stream/%${this.#topic}/${this.#name}`,
      /** @type {object} */ ({
        lasts: true,
        isRaw: true,
        history: STREAM_PAGE,
        onMessage: (/** @type {any} */ text, /** @type {{ order: string }} */ { order }) => {
          assembly.add(parseOrText(text), order);
          if (assembly.hasHistory && assembly.isWhole) this.#render(assembly);
        },
        onGap: () => this.#read(),
        onState: (/** @type {any} */ state, /** @type {Error} */ error) => this.#handleState(state, error),
        onError: (/** @type {Error} */ error) => this.#fail(error),
      }),
    );
    this.#reading = { assembly, channel };
    before?.unsubscribe();
  }

  /** @type {(state: import("../exosphere.js").ChannelState, error: Error) => void} */
  #handleState(state, error) {
    if (state === "subscribed") this.#readOlder();
    else if (state !== "subscribing") this.#show({ ...UNREAD_STREAM, status: state, error });
    else if (this.view.status === "refused" || this.view.status === "closed") this.#restart();
    // A page that does not look at its view would not notice a wrong name.
    if (state === "refused" && this.#options.onChange === undefined) this.#fail(error);
  }

  /** Reads the history back to the start of the latest run. */
  async #readOlder() {
    const reading = this.#reading;
    const { assembly, channel } = reading;
    if (assembly.hasHistory) return;
    const isCurrent = () => this.#reading === reading && channel.state === "subscribed";
    let hasOlder = !(/** @type {any} */ (channel).bookmark().hasAllHistory);
    while (hasOlder && !assembly.isWhole) {
      const page = await channel.history({ limit: STREAM_PAGE }).catch(() => sleep(STREAM_RETRY_MS));
      if (!isCurrent()) return;
      for (const { message, order } of page?.messages ?? []) assembly.add(parseOrText(message), order);
      hasOlder = page === undefined || page.older === "kept";
    }
    assembly.hasHistory = true;
    this.#render(assembly);
  }

  /** @param {StreamAssembly} assembly */
  #render(assembly) {
    const { id, text, data, status, reason } = assembly.view(this.view);
    const shown = this.view;
    if (id === shown.id && status === shown.status && text.length === shown.text.length && data === shown.data) return;
    this.#show({
      id,
      text,
      data,
      status,
      error: reason === undefined ? null : new Refusal(reason, { code: "failed" }),
    });
  }

  /** @param {StreamView} view */
  #show(view) {
    this.view = view;
    if (view.status === "writing") this.#postman.writtenStreams.add(this);
    else this.#postman.writtenStreams.delete(this);
    callEach([this.#options.onChange], [view], (error) => this.#postman.fail(error));
  }

  /** @param {Error} error */
  #fail(error) {
    if (this.#options.onError === undefined) this.#postman.fail(error);
    else this.#options.onError(error);
  }
}
