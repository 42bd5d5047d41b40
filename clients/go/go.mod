module dunlin.invalid/dunlin

go 1.27.0
