/** The header `Sprawl-Writer`, by which a partition recognizes the retries of a batch. */

/** Numbers the batches of one lane. A partition remembers the ids of the newest batch. */
export class WriterLane {
  #lane: number | undefined;
  #batch = 0;

  /** `name` is the producer's id prefix. All of its lanes share `nextLaneNumber`. */
  constructor(
    private readonly name: string,
    private readonly nextLaneNumber: () => number,
  ) {}

  /**
   * Returns the headers for every request of the next batch. Every message of the previous batch
   * must have its outcome.
   */
  beginBatch({ hasResend }: { hasResend: boolean }): Record<string, string> {
    // The node would take the id of a resend for a newly generated one.
    if (hasResend) return {};
    if (this.#lane === undefined) {
      this.#lane = this.nextLaneNumber();
      this.#batch = 0;
    }
    this.#batch++;
    return { "sprawl-writer": `${this.name}/${this.#lane}/${this.#batch}` };
  }

  /**
   * Gives the next batch a new lane number, after an unknown outcome. Another batch under the old
   * number would make the partitions forget the id that the application may send again.
   */
  retire(): void {
    this.#lane = undefined;
  }
}
