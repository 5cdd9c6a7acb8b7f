// Package publish holds the commands that publish the project: rename gives it its module path, and modproxy writes it to a
// folder that works as a module proxy. They are a module of their own, so that the programs that use the project don't
// depend on golang.org/x/mod.
package publish
