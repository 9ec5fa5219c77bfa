// A time series plot.

import type { JSX } from "preact";
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import { NONE, time } from "../lib/format";
import type { Series } from "../lib/traffic";

interface Props {
  title: string;
  /** Seconds since the Unix epoch. */
  times: number[];
  series: [label: string, values: Series][];
  format: (value: number) => string;
  /** The top of the axis if all values are zero. */
  emptyMax?: number;
  /** Whether the ticks are powers of two, for bytes. */
  isBinary?: boolean;
}

/** These colors have enough contrast in both themes. */
const COLORS = ["#14a39c", "#d9822b", "#8a7cf0"];
const GRID = { stroke: "#80808026", width: 1 };
const AXIS = { stroke: "#7c8794", font: "11px system-ui, sans-serif", grid: GRID, ticks: { show: false } };
const HEIGHT = 150;
const SPAN_MIN_SECONDS = 60;

export function Plot({ title, times, series, format, emptyMax = 1, isBinary }: Props): JSX.Element {
  const [container, plot] = [useRef<HTMLDivElement>(null), useRef<uPlot | null>(null)];
  const readout = useRef<HTMLSpanElement>(null);
  const text = (value: number | null | undefined): string => (value == null ? NONE : format(value));
  // Only the data of a plot changes.
  useEffect(() => {
    const element = container.current;
    if (!element) return undefined;
    const showCursor = ({ cursor: { idx }, data: [xs, ...ys] }: uPlot): void => {
      const values = idx == null ? [] : [time((xs[idx] ?? 0) * 1000).slice(11, 19), ...ys.map((it) => text(it[idx]))];
      if (readout.current) readout.current.textContent = values.join(" · ");
    };
    const options: uPlot.Options = {
      width: element.clientWidth,
      height: HEIGHT,
      padding: [8, 20, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false } },
      hooks: { setCursor: [showCursor] },
      scales: {
        x: {
          range: ({ data: [xs] }) => {
            const end = xs[xs.length - 1] ?? Date.now() / 1000;
            return [Math.min(xs[0] ?? end, end - SPAN_MIN_SECONDS), end];
          },
        },
        y: { range: (_, _min, max) => [0, max > 0 ? max * 1.1 : emptyMax] },
      },
      axes: [
        {
          ...AXIS,
          size: 24,
          space: 64,
          values: (_, ticks, _axis, _space, step) => ticks.map((it) => time(it * 1000).slice(11, step < 60 ? 19 : 16)),
        },
        {
          ...AXIS,
          ...(isBinary && { incrs: Array.from({ length: 50 }, (_, power) => 2 ** power) }),
          size: 72,
          space: 28,
          values: (_, ticks) => ticks.map(format),
        },
      ],
      series: [
        {},
        ...series.map((_, at) => {
          const stroke = COLORS[at] ?? "gray";
          // A value between two gaps has no line, so it gets a point.
          const isolated = ({ data }: uPlot, index: number): number[] => {
            const values = Array.from(data[index] ?? []);
            return values.flatMap((it, i) => (it != null && values[i - 1] == null && values[i + 1] == null ? [i] : []));
          };
          return {
            stroke,
            fill: at === 0 ? `${stroke}1f` : "#0000",
            width: 1.75,
            points: { show: false, filter: isolated, size: 5, fill: stroke },
          };
        }),
      ],
    };
    const created = new uPlot(options, [[], ...series.map(() => [])], element);
    const observer = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    plot.current = created;
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, []);
  useEffect(() => plot.current?.setData([times, ...series.map(([, values]) => values)]), [plot, times, series]);
  return (
    <figure class="plot">
      <figcaption>
        <strong>{title}</strong>
        {series.map(([label, values], at) => (
          <span key={label} class="legend">
            <i style={{ background: COLORS[at] }} />
            {label} <b>{text(values.at(-1))}</b>
          </span>
        ))}
      </figcaption>
      <span class="readout" ref={readout} aria-hidden="true" />
      <div ref={container} aria-hidden="true" />
    </figure>
  );
}
