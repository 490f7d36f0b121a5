module github.com/semel-db/semel/clients/go/semelecho

go 1.27

// For work in this directory only. Go ignores it in a dependency, and takes the version below.
replace github.com/semel-db/semel/clients/go => ../

require (
	github.com/labstack/echo/v4 v4.16.6
	github.com/semel-db/semel/clients/go v0.8.0
)

require (
	github.com/labstack/gommon v0.5.0 // indirect
	github.com/mattn/go-colorable v0.1.17 // indirect
	github.com/mattn/go-isatty v0.0.24 // indirect
	github.com/valyala/bytebufferpool v1.0.0 // indirect
	github.com/valyala/fasttemplate v1.2.2 // indirect
	golang.org/x/crypto v0.62.0 // indirect
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
	golang.org/x/text v0.45.0 // indirect
)
