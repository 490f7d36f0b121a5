module github.com/semel-db/semel/clients/go/semelecho5

go 1.27

// For work in this directory only. Go ignores it in a dependency, and takes the version below.
replace github.com/semel-db/semel/clients/go => ../

require (
	github.com/labstack/echo/v5 v5.5.0
	github.com/semel-db/semel/clients/go v0.8.0
)
