// The use of one feature in the last hours, with a scale and a value under the pointer.

import { now } from "./clock.js";
import { html, UPlot, useEffect, useRef } from "./library.js";
import { feature, past, pool, wanted } from "./state.js";
import { moment } from "./words.js";

const HEIGHT = 140;
const LEAST = 3;

const color = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

export function Plot({ name }) {
  const told = past.value;
  if (!told?.features.has(name)) return null;
  const steps = told.features.get(name).in_use.length;
  return html`<h3>Since ${moment(Date.parse(told.end) - 1000 * told.step_s * steps)}</h3>
    ${
      steps < LEAST
        ? html`<p class="soft">${pool.value.server} was just started, and draws this soon.</p>`
        : html`<${Drawn} name=${name} told=${told} />`
    }`;
}

function Drawn({ name, told }) {
  const place = useRef(null);
  useEffect(() => {
    let plot;
    const draw = () => {
      plot?.destroy();
      place.current.replaceChildren();
      const data = series(told, name);
      plot = new UPlot(options(place.current.clientWidth, data[0].length - 1), data, place.current);
    };
    draw();
    const dark = matchMedia("(prefers-color-scheme: dark)");
    const resized = new ResizeObserver(([{ contentRect }]) =>
      plot?.setSize({ width: contentRect.width, height: HEIGHT }),
    );
    dark.addEventListener("change", draw);
    resized.observe(place.current);
    return () => {
      dark.removeEventListener("change", draw);
      resized.disconnect();
      plot?.destroy();
    };
  }, [name, told]);
  return html`<div class="plot" ref=${place} />`;
}

function series(told, name) {
  const known = told.features.get(name);
  const seats = feature(name).peek();
  const end = Date.parse(told.end) / 1000;
  const times = known.in_use.map(
    (_, index) => end - (known.in_use.length - 1 - index) * told.step_s,
  );
  return [
    [...times, Math.max(end + 1, now() / 1000)],
    [...known.in_use, seats.in_use],
    [...known.in_service, seats.deployed],
    [...known.waiting, wanted(seats)],
    [...known.denied, 0],
  ];
}

/** The legend has the values under the pointer, or else the latest ones. */
function options(width, latest) {
  const axis = {
    stroke: color("--soft"),
    grid: { stroke: color("--line"), width: 1 },
    ticks: { show: false },
  };
  const line = (label, name, more) => ({
    label,
    stroke: color(name),
    width: 1.5,
    points: { show: false },
    ...more,
  });
  const bars = (label, name) =>
    line(label, name, { fill: color(name), paths: UPlot.paths.bars({ size: [0.7] }) });
  return {
    width,
    height: HEIGHT,
    cursor: { y: false },
    hooks: { setCursor: [(plot) => plot.cursor.idx ?? plot.setLegend({ idx: latest })] },
    scales: { y: { range: (_, __, most) => [0, Math.max(1, most * 1.05)] } },
    axes: [
      {
        ...axis,
        size: 26,
        values: [
          [3600, "{HH}:{mm}"],
          [60, "{HH}:{mm}"],
          [1, "{HH}:{mm}:{ss}"],
        ],
      },
      { ...axis, size: 34 },
    ],
    series: [
      { label: "at", value: "{HH}:{mm}" },
      line("in use", "--seat", { fill: color("--rest") }),
      line("in service", "--soft", { dash: [3, 3] }),
      bars("waited for", "--wait"),
      bars("requests denied", "--bad"),
    ],
  };
}
