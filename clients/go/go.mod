module github.com/semel-db/semel/clients/go

go 1.27
