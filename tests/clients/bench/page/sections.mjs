// The sections of the benchmark page, in their order. Each has:
//
//   title, summary      its heading, and its line in --help
//   programs            what must be installed; `skipReason`, if present, returns why the machine cannot run it, or false
//   full, quick         its sizes, including the limit of `openFiles` that it needs
//   header(sizes)       the first row of its table
//   run(sizes, addRow, addTable)
//                       measures, and passes the cells of each row to `addRow`. `addTable(header)` returns the `addRow` of a further table
import { company } from "./company.mjs";
import { comparison } from "./comparison.mjs";
import { deploy } from "./deploy.mjs";
import { distant } from "./distant.mjs";
import { faults } from "./faults.mjs";
import { memory } from "./memory.mjs";
import { plateau } from "./plateau.mjs";
import { scale } from "./scale.mjs";
import { sizing } from "./sizing.mjs";
import { workers } from "./workers.mjs";

export const SECTIONS = { deploy, comparison, memory, sizing, company, scale, distant, workers, plateau, faults };
