// Formats numbers and times.

const short = (value, unit = 1000, names = ["", "k", "M", "G", "T"]) => {
  let step = 0;
  while (value >= unit * 0.9995 && step < names.length - 1) {
    value /= unit;
    step++;
  }
  const digits = value >= 100 || Number.isInteger(value) ? 0 : value >= 10 || step === 0 ? 1 : 2;
  return value.toFixed(digits) + (names[step] && "\u202f" + names[step]);
};
export const count = value => short(value);
export const entries = value => (value === 1 ? "1 entry" : `${count(value)} entries`);
export const bytes = value => short(value, 1024, ["B", "KiB", "MiB", "GiB", "TiB"]);
export const micros = value =>
  value === 0
    ? "0"
    : value < 1000
      ? value.toFixed(0) + "\u202fµs"
      : value < 1e6
        ? (value / 1000).toFixed(value < 1e4 ? 1 : 0) + "\u202fms"
        : (value / 1e6).toFixed(1) + "\u202fs";
export const span = s =>
  s < 60
    ? `${Math.floor(s)} s`
    : s < 3600
      ? `${Math.floor(s / 60)} min`
      : s < 172800
        ? `${Math.floor(s / 3600)} h`
        : `${Math.floor(s / 86400)} days`;
export const clock = date =>
  date.toLocaleTimeString([], {
    hour: "2-digit",
    minute: "2-digit",
    second: "2-digit",
    hour12: false,
  });
