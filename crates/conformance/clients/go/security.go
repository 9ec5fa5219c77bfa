package main

// Settings for a listener with TLS and authentication.

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
)

// Security holds a client's credentials (a password or a certificate) and the CA that it trusts.
type Security struct {
	Mechanism string `json:"mechanism"`
	User      string `json:"user"`
	Password  string `json:"password"`
	Authority string `json:"authority"`
	Identity  string `json:"identity"`
}

func (s *Security) tls() (*tls.Config, error) {
	authority, err := os.ReadFile(s.Authority)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(authority) {
		return nil, fmt.Errorf("%s has no certificate", s.Authority)
	}
	if s.Identity != "" {
		own, err := tls.LoadX509KeyPair(s.Identity, s.Identity)
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{own}
	}
	return config, nil
}
