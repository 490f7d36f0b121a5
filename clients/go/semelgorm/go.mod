module github.com/semel-db/semel/clients/go/semelgorm

go 1.24

replace github.com/semel-db/semel/clients/go => ../

require (
	github.com/semel-db/semel/clients/go v0.0.0
	gorm.io/gorm v1.25.7
)

require (
	github.com/jinzhu/inflection v1.0.0 // indirect
	github.com/jinzhu/now v1.1.5 // indirect
)
