/** The items that a list shows, and the number of the others. A rest of one would take as much room as the item. */
export function folded<T>(items: T[], shownMax: number) {
  const shown = items.length > shownMax + 1 ? items.slice(0, shownMax) : items;
  return { shown, more: items.length - shown.length };
}
