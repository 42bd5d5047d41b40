module dunlin.invalid/dunlin

go 1.23
