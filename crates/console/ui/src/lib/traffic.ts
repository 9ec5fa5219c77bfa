// Combines the brokers' traffic histories into the series of the overview's plots.

import type { Traffic } from "./types";

export type Series = (number | null)[];

export interface ClusterTraffic {
  /** Seconds since the Unix epoch. */
  times: number[];
  bytesIn: Series;
  bytesOut: Series;
  recordsIn: Series;
  /** In seconds, for the slowest broker: percentiles cannot be added. */
  produceP50: Series;
  produceP99: Series;
  fetchP99: Series;
}

export function combineTraffic(brokers: Traffic[], windowMs: number): ClusterTraffic {
  const spans = brokers.map((it) => it.rangeMs).filter((it) => it !== null);
  const step = brokers[0]?.intervalMs ?? 1;
  const latest = Math.max(...spans.map(([, last]) => last));
  // The latest interval counts only once every broker whose clock agrees has reported it.
  const end = spans.some(([, last]) => last === latest - step) ? latest - step : latest;
  const start = Math.max(Math.min(...spans.map(([first]) => first)), end - windowMs);
  const length = spans.length > 0 ? Math.max((end - start) / step + 1, 0) : 0;
  const filled = (value: number | null): Series => new Array(length).fill(value);
  const traffic: ClusterTraffic = {
    times: Array.from({ length }, (_, at) => (start + at * step) / 1000),
    ...{ bytesIn: filled(0), bytesOut: filled(0), recordsIn: filled(0) },
    ...{ produceP50: filled(null), produceP99: filled(null), fetchP99: filled(null) },
  };
  for (const [atMs, bytesIn, bytesOut, recordsIn, produce, fetch] of brokers.flatMap((it) => it.samples)) {
    if (atMs < start || atMs > end) continue;
    const at = (atMs - start) / step;
    const add = (series: Series, value: number): void => {
      series[at] = (series[at] ?? 0) + value;
    };
    const raise = (series: Series, micros: number | undefined): void => {
      if (micros !== undefined) series[at] = Math.max(series[at] ?? 0, micros / 1e6);
    };
    add(traffic.bytesIn, bytesIn);
    add(traffic.bytesOut, bytesOut);
    add(traffic.recordsIn, recordsIn);
    raise(traffic.produceP50, produce?.[0]);
    raise(traffic.produceP99, produce?.[1]);
    raise(traffic.fetchP99, fetch?.[1]);
  }
  return traffic;
}
