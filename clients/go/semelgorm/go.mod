module github.com/semel-db/semel/clients/go/semelgorm

go 1.27

// For work in this directory only. Go ignores it in a dependency, and takes the version below.
replace github.com/semel-db/semel/clients/go => ../

require (
	github.com/semel-db/semel/clients/go v0.8.0
	gorm.io/gorm v1.31.2
)

require (
	github.com/jinzhu/inflection v1.0.0 // indirect
	github.com/jinzhu/now v1.1.5 // indirect
	golang.org/x/text v0.45.0 // indirect
)
