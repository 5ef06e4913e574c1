import { Pagination, Table } from "@mantine/core";
import { useState, type ReactNode } from "react";
import { count } from "../format";

export interface Column<T> {
  /** Empty for a column of buttons. */
  title: string;
  cell: (row: T) => ReactNode;
  numeric?: boolean;
  /** Keeps the words of a cell on one line. */
  nowrap?: boolean;
}

interface Props<T> {
  rows: T[];
  rowKey: (row: T) => string | number;
  columns: (Column<T> | false)[];
  empty: ReactNode;
  pageSize?: number;
}

/** A table that renders one page of its rows. */
export function DataTable<T>({ rows, rowKey, columns, empty, pageSize = 25 }: Props<T>) {
  const [chosen, setPage] = useState(1);
  if (rows.length === 0) return empty;
  const pages = Math.ceil(rows.length / pageSize);
  const page = Math.min(chosen, pages);
  const [first, last] = [(page - 1) * pageSize, Math.min(page * pageSize, rows.length)];
  const shown = columns.filter((column) => column !== false);
  const classes = ({ title, numeric, nowrap }: Column<T>) =>
    [numeric && "numeric", nowrap && "nowrap", !title && "buttons"].filter(Boolean).join(" ");
  return (
    <>
      <div className="scroller">
        <Table highlightOnHover horizontalSpacing="md" verticalSpacing={9}>
          <Table.Thead>
            <Table.Tr>
              {shown.map((column) => (
                <Table.Th key={column.title} scope="col" className={classes(column)}>
                  {column.title || <span className="visually-hidden">Actions</span>}
                </Table.Th>
              ))}
            </Table.Tr>
          </Table.Thead>
          <Table.Tbody>
            {rows.slice(first, last).map((row) => (
              <Table.Tr key={rowKey(row)}>
                {shown.map((column) => (
                  <Table.Td key={column.title} data-label={column.title} className={classes(column)}>
                    {column.cell(row)}
                  </Table.Td>
                ))}
              </Table.Tr>
            ))}
          </Table.Tbody>
        </Table>
      </div>
      {pages > 1 && (
        <footer className="card-footer">
          <span className="muted">
            {count(first + 1)}–{count(last)} of {count(rows.length)}
          </span>
          <Pagination
            size="sm"
            siblings={0}
            total={pages}
            value={page}
            onChange={setPage}
            getControlProps={(control) => ({ "aria-label": `${control} page` })}
          />
        </footer>
      )}
    </>
  );
}
