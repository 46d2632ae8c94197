// A board and its changes, as in `board.rs`.

import type { Reducers } from "exosphere";

export const COLUMNS = ["todo", "doing", "done"] as const;

export type Column = (typeof COLUMNS)[number];
export type Card = { id: string; title: string; column: Column; assignee: string | null };
export type Board = { members: string[]; cards: Card[] };
/** Without `before`, the end of the column. */
export type Place = { column: Column; before: string | null };
export type Add = { id: string; title: string; column: Column };
export type Move = { id: string } & Place;
export type Assign = { id: string; to: string | null };
/** In fractions of a column's size, which suit every screen. */
export type Cursor = { column: Column; x: number; y: number };

/** The channel of `live.rs`. With this table, a wrong name or field is a compile error. */
export type BoardChannel = {
  calls: {
    add(card: Add): void;
    move(card: Move): void;
    assign(card: Assign): void;
    remove(id: string): void;
    invite(name: string): void;
    point(cursor: Cursor): void;
  };
  events: { add: Add; move: Move; assign: Assign; remove: string; invite: string; pointed: Cursor };
};

export type Inbox = { events: { notified: string } };

/** Each returns the board after a change. The page's own changes come here before the server has checked them. */
export const reducers: Reducers<Board, BoardChannel> = {
  add: (board, card) => ({ ...board, cards: [...without(board, card.id), { ...card, assignee: null }] }),
  move(board, { id, column, before }) {
    const card = board.cards.find((other) => other.id === id);
    if (!card) return board;
    const cards = without(board, id);
    const index = cards.findIndex((other) => other.id === before);
    cards.splice(index < 0 ? cards.length : index, 0, { ...card, column });
    return { ...board, cards };
  },
  assign: (board, { id, to }) => ({ ...board, cards: board.cards.map((card) => (card.id === id ? { ...card, assignee: to } : card)) }),
  remove: (board, id) => ({ ...board, cards: without(board, id) }),
  invite: (board, name) => ({ ...board, members: [...new Set([...board.members, name])] }),
};

function without(board: Board, id: string) {
  return board.cards.filter((card) => card.id !== id);
}
