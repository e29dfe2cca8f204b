// Charts: local times on the axis, and a crosshair that shows the values at one time.
"use strict";

{
  const clock = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
  const axisFormats = {
    second: kavka.timeFormat({ ...clock, second: "2-digit" }),
    minute: kavka.timeFormat(clock),
    hour: kavka.timeFormat({ ...clock, weekday: "short" }),
    day: kavka.timeFormat({ month: "short", day: "numeric" }),
  };

  kavka.onContent((root) => {
    for (const tick of root.querySelectorAll(".plot [data-at]")) {
      tick.textContent = axisFormats[tick.dataset.format].format(1000 * tick.dataset.at);
    }
  });

  const parsedReadings = new WeakMap();

  const readingsOf = (plot) => {
    if (!parsedReadings.has(plot)) parsedReadings.set(plot, JSON.parse(plot.dataset.readings));
    return parsedReadings.get(plot);
  };

  const element = (tag, properties, ...children) => {
    const created = Object.assign(document.createElement(tag), properties);
    created.append(...children);
    return created;
  };

  const hide = () => {
    for (const each of document.querySelectorAll(".crosshair, .readout")) each.remove();
  };

  /** Draw the crosshair at a time. Return its position from 0 to 1, or null if it is outside. */
  const drawCrosshair = (plot, at) => {
    const { times } = readingsOf(plot);
    const position = (at - times[0]) / (times.at(-1) - times[0] || 1);
    if (position < 0 || position > 1) return null;
    const line = document.createElementNS(plot.namespaceURI, "line");
    const x = `${times.length > 1 ? 100 * position : 100}%`;
    for (const [name, value] of Object.entries({ class: "crosshair", x1: x, x2: x, y2: "100%" })) {
      line.setAttribute(name, value);
    }
    plot.append(line);
    return position;
  };

  const readoutRows = (plot, index) => {
    const { values, earlier } = readingsOf(plot);
    const row = (className, label, value) =>
      element("li", { className }, element("span", {}, label), element("b", {}, value));
    return [...plot.parentElement.querySelectorAll(".legend li")].flatMap((entry, line) => {
      const label = entry.firstElementChild.textContent;
      const rows = [row(entry.className, label, values[line][index])];
      if (earlier[line]) {
        rows.push(row(`${entry.className} earlier`, plot.dataset.earlier, earlier[line][index]));
      }
      return rows;
    });
  };

  /** Show the values of point `index` in `plot`, and mark its time in all charts of the page. */
  const show = (plot, index) => {
    hide();
    plot.dataset.index = index;
    const at = readingsOf(plot).times[index];
    for (const other of document.querySelectorAll(".plot")) {
      if (other !== plot) drawCrosshair(other, at);
    }
    const position = drawCrosshair(plot, at);
    const readout = element(
      "div",
      { className: "readout", role: "status" },
      element("span", { className: "soft" }, kavka.formatTime(1000 * at)),
      element("ul", {}, ...readoutRows(plot, index)),
    );
    const chart = plot.parentElement;
    chart.append(readout);
    const box = plot.getBoundingClientRect();
    const x = box.left - chart.getBoundingClientRect().left + position * box.width;
    const fitsRight = x + 12 + readout.offsetWidth < chart.clientWidth;
    readout.style.left = `${fitsRight ? x + 12 : Math.max(0, x - 12 - readout.offsetWidth)}px`;
  };

  const followPointer = ({ target, clientX }) => {
    const plot = target.closest?.(".plot");
    if (!plot) {
      hide();
      return;
    }
    const { times } = readingsOf(plot);
    const box = plot.getBoundingClientRect();
    const at = times[0] + (times.at(-1) - times[0]) * (clientX - box.left) / box.width;
    const distances = times.map((time) => Math.abs(time - at));
    show(plot, distances.indexOf(Math.min(...distances)));
  };
  document.addEventListener("pointermove", followPointer);
  document.addEventListener("pointerdown", followPointer);

  kavka.on("keydown", ".plot", (plot, event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    const last = readingsOf(plot).times.length - 1;
    const index = plot.dataset.index === undefined ? last : Number(plot.dataset.index) + step;
    show(plot, Math.max(0, Math.min(last, index)));
  });
  kavka.on("focusout", ".plot", hide);
}
