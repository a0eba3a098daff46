// Measures how a cluster serves a whole company that logs in at once. `../company.mjs` runs the same with other sizes.
import { failuresOf, measureCompany } from "../company/measure.mjs";
import { header, rowsOf } from "../company/report.mjs";

export const company = {
  title: "A company logs in",
  summary: "2,000 users log in at once and load their rooms; then a rolling restart, and the leader's crash",
  programs: [],
  full: { users: 2000, roomsPerUser: 60, hookRate: 100, openFiles: 5000 },
  quick: { users: 60, roomsPerUser: 6, hookRate: 100, isQuick: true },
  header,
  async run(sizes, addRow) {
    const result = await measureCompany(sizes);
    for (const row of rowsOf(sizes, result)) addRow(...row);
    const failures = failuresOf(result);
    if (failures.length > 0) throw new Error(failures.join("; "));
  },
};
