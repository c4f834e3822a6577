tls:
  certificates:
    - { certFile: /site/vpn.example.com.crt, keyFile: /site/vpn.example.com.key }
