import { expect, test } from "vitest";
import { isHealthReport, refusal } from "./error";

test("a health report is recognised in any order of its fields", () => {
  expect(isHealthReport('{ "problems": [], "healthy": false }')).toBe(true);
  expect(isHealthReport('{"error":"not healthy"}')).toBe(false);
});

test("a refusal keeps the site's remedy", () => {
  expect(refusal(409, '{"error":"taken","remedy":"rename"}')).toMatchObject({ message: "taken", remedy: "rename" });
});

test.each(["<h1>Bad Gateway</h1>", "null", ""])("the body %j is reported by its status", (body) => {
  expect(refusal(502, body).message).toBe("The site answered with status 502");
});
