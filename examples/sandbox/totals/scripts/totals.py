"""Adds up the amounts of each category: totals.py EXPENSES.csv TOTALS.xlsx"""

import csv
import sys
from collections import defaultdict
from decimal import Decimal

from openpyxl import Workbook  # type: ignore[import-untyped]

source, target = sys.argv[1:]
totals: defaultdict[str, Decimal] = defaultdict(Decimal)
with open(source, newline="", encoding="utf-8-sig") as file:
    for row in csv.DictReader(file):
        totals[row["category"]] += Decimal(row["amount"])

book = Workbook()
book.active.append(["category", "total"])
for category, total in sorted(totals.items()):
    book.active.append([category, total])
    print(f"{category}: {total}")
book.save(target)
